//! `revoqctl authority`: device authorities.
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use revoq_credentials::{AuthorityName, Selector, Transition};
use revoq_proto::v1::authorities_client::AuthoritiesClient;
use revoq_proto::{pem, v1};
use serde::Serialize;

use crate::app::App;
use crate::commands::arguments::ttl_ms;
use crate::commands::changed;
use crate::commands::registration::{NamingArgs, Registration};
use crate::commands::transition::{self, RevocationArgs, TransitionArgs};
use crate::error::Error;
use crate::fence::WaitArgs;
use crate::files;
use crate::parse;
use crate::screen::details;
use crate::view::{Authority, AuthorityCreated, Change, List, plural};

/// Manage the authorities that sign device certificates, including external ones
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create an authority with a new key
    Create(CreateArgs),
    /// Trust an external authority
    ///
    /// Its devices can connect once their certificates are registered, either with
    /// `revoqctl certificate register` or, with --registration, on first connection. Suspending, revoking or
    /// deleting the authority rejects every registered certificate that it signed, and cuts their sessions.
    Trust(TrustArgs),
    /// Change how an external authority's certificates are registered
    ///
    /// If you omit --device-name or --label, its current value is kept. Existing devices keep their names and
    /// labels.
    Registration(RegistrationArgs),
    /// List the authorities of a tenant
    List,
    /// Show an authority
    Show(NameArgs),
    /// Print an authority's certificate as PEM, for devices and servers to trust
    Root {
        /// The target of the command.
        #[command(flatten)]
        name: NameArgs,
        /// Write the certificate to a new file instead of printing it
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// Reject an authority's certificates until it is reactivated, and cut their sessions
    Suspend(Named<TransitionArgs>),
    /// Undo a suspension
    Reactivate(Named<TransitionArgs>),
    /// Permanently reject an authority's certificates, and cut their sessions
    Revoke(Named<RevocationArgs>),
    /// Delete an authority; its certificates are no longer accepted
    Delete(Named<TransitionArgs>),
}

/// The argument that names an authority.
#[derive(Debug, Args)]
pub struct NameArgs {
    /// The authority's name
    pub name: AuthorityName,
}

/// The arguments of `authority create`.
#[derive(Debug, Args)]
pub struct CreateArgs {
    /// The target of the command.
    #[command(flatten)]
    pub name: NameArgs,
    /// The subject's common name [default: the authority's name]
    #[arg(long, default_value = "", hide_default_value = true)]
    pub common_name: String,
    /// How long the authority is valid [default: ten years]
    #[arg(long, value_parser = parse::duration, value_name = "DURATION")]
    pub ttl: Option<Duration>,
}

/// The arguments of `authority trust`.
#[derive(Debug, Args)]
pub struct TrustArgs {
    /// The target of the command.
    #[command(flatten)]
    pub name: NameArgs,
    /// A PEM or DER file that contains only the authority's certificate
    #[arg(long, value_name = "FILE")]
    pub certificate: PathBuf,
    /// How the authority's certificates are registered
    #[arg(long, value_enum, default_value_t)]
    pub registration: Registration,
    /// Templates for device names and labels.
    #[command(flatten)]
    pub naming: NamingArgs,
}

/// The arguments of `authority registration`.
#[derive(Debug, Args)]
pub struct RegistrationArgs {
    /// The target of the command.
    #[command(flatten)]
    pub name: NameArgs,
    /// How the authority's certificates are registered
    #[arg(value_enum)]
    pub registration: Registration,
    /// Templates for device names and labels.
    #[command(flatten)]
    pub naming: NamingArgs,
    /// Whether to wait for the fence.
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// An authority's name, and the options of a transition.
#[derive(Debug, Args)]
pub struct Named<A: Args> {
    /// The target of the command.
    #[command(flatten)]
    pub name: NameArgs,
    /// The options of the transition.
    #[command(flatten)]
    pub how: A,
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`], [`Error::NotFound`], and those of [`transition::run`].
pub async fn run(app: &mut App<'_>, command: Command) -> Result<(), Error> {
    match command {
        Command::Create(arguments) => create(app, arguments).await,
        Command::Trust(arguments) => trust(app, arguments).await,
        Command::Registration(arguments) => registration(app, arguments).await,
        Command::List => {
            let answer = list(app).await?;
            app.screen.list(&List::<Authority>::new(answer.revision, answer.authorities))
        }
        Command::Show(arguments) => {
            let found = find(app, &arguments).await?;
            app.screen.one(&Authority::from(found))
        }
        Command::Root { name, out } => root(app, &name, out).await,
        Command::Suspend(of) => change(app, of.name, Transition::Suspend, &of.how).await,
        Command::Reactivate(of) => change(app, of.name, Transition::Reactivate, &of.how).await,
        Command::Revoke(of) => change(app, of.name, Transition::Revoke(of.how.reason), &of.how.how).await,
        Command::Delete(of) => change(app, of.name, Transition::Delete, &of.how).await,
    }
}

async fn create(app: &mut App<'_>, arguments: CreateArgs) -> Result<(), Error> {
    let request = v1::CreateAuthorityRequest {
        tenant: app.tenant().await?.to_string(),
        name: arguments.name.name.to_string(),
        common_name: arguments.common_name,
        ttl_ms: ttl_ms(arguments.ttl),
    };
    let call = |channel, request| async move { AuthoritiesClient::new(channel).create(request).await };
    let answer = app.api()?.change(request, call).await?;
    let created = AuthorityCreated::new(answer).ok_or(Error::Answer("the authority"))?;
    app.screen.either(&created, || details(&created.authority))
}

async fn trust(app: &mut App<'_>, arguments: TrustArgs) -> Result<(), Error> {
    let first_use = arguments.registration.rule(arguments.naming, None)?;
    let mut certificates = files::read_certificates(&arguments.certificate)?;
    if certificates.len() > 1 {
        let remedy =
            format!("the file contains {} certificates; give only the authority's", certificates.len());
        return Err(Error::value("--certificate", &arguments.certificate.display().to_string(), remedy));
    }
    let der = certificates.remove(0);
    let request = v1::TrustAuthorityRequest {
        tenant: app.tenant().await?.to_string(),
        name: arguments.name.name.to_string(),
        certificate: der.into(),
        first_use,
    };
    let call = |channel, request| async move { AuthoritiesClient::new(channel).trust(request).await };
    let answer = app.api()?.change(request, call).await?;
    let created = AuthorityCreated::new(answer).ok_or(Error::Answer("the authority"))?;
    app.warn(&created.warnings);
    app.screen.either(&created, || {
        let linked = plural(created.linked.unwrap_or_default(), "registered certificate");
        format!(
            "{}\nIt signed {linked}. Suspending, revoking or deleting the authority rejects\n\
             every certificate that it signed and cuts their sessions. {}\n",
            details(&created.authority),
            let_in(arguments.registration)
        )
    })
}

/// Describes when an external authority's devices are accepted.
fn let_in(registration: Registration) -> &'static str {
    match registration {
        Registration::Required => {
            "Its devices can connect once their certificates are registered:\n\
             `revoqctl certificate register DEVICE FILE`."
        }
        Registration::OnFirstUse => "Its devices are registered when they first connect.",
        Registration::OnApproval => {
            "Its devices are registered when they first connect, and accepted\n\
             once you approve them: `revoqctl session refused` shows how."
        }
    }
}

async fn registration(app: &mut App<'_>, arguments: RegistrationArgs) -> Result<(), Error> {
    let RegistrationArgs { name, registration, naming, wait } = arguments;
    let before = find(app, &name).await?.first_use;
    let request = v1::SetFirstUseRequest {
        tenant: app.tenant().await?.to_string(),
        name: name.name.to_string(),
        first_use: registration.rule(naming, before)?,
    };
    let call = |channel, request| async move { AuthoritiesClient::new(channel).set_first_use(request).await };
    let api = app.api()?;
    let change = Change::from(api.change(request, call).await?);
    changed::show(app, &api, change, wait, format!("{}\n", let_in(registration))).await
}

async fn list(app: &App<'_>) -> Result<v1::ListAuthoritiesResponse, Error> {
    let request = v1::ListAuthoritiesRequest { tenant: app.tenant().await?.to_string() };
    let call = |channel, request| async move { AuthoritiesClient::new(channel).list(request).await };
    app.api()?.read(request, call).await
}

async fn find(app: &App<'_>, wanted: &NameArgs) -> Result<v1::Authority, Error> {
    let all = list(app).await?.authorities;
    let remedy = "`revoqctl authority list` shows the tenant's authorities; check --tenant";
    let missing = || Error::NotFound { what: "authority", value: wanted.name.to_string(), remedy };
    all.into_iter().find(|authority| authority.name == wanted.name.as_str()).ok_or_else(missing)
}

async fn root(app: &mut App<'_>, name: &NameArgs, out: Option<PathBuf>) -> Result<(), Error> {
    #[derive(Serialize)]
    struct Root {
        pem: String,
    }
    let request = v1::AuthorityName { tenant: app.tenant().await?.to_string(), name: name.name.to_string() };
    let call = |channel, request| async move { AuthoritiesClient::new(channel).root(request).await };
    let answer = app.api()?.read(request, call).await?;
    let root = Root { pem: pem::encode(pem::CERTIFICATE, &answer.certificate) };
    if let Some(path) = out {
        files::write(&path, &root.pem, files::PUBLIC, false)?;
        app.note(&format!("written to {}", path.display()));
        return app.screen.document(&root);
    }
    app.screen.either(&root, || root.pem.clone())
}

async fn change(
    app: &mut App<'_>,
    name: NameArgs,
    transition: Transition,
    how: &TransitionArgs,
) -> Result<(), Error> {
    let selector = Selector::Authority { tenant: app.tenant().await?, name: name.name };
    transition::run(app, selector, transition, how).await
}
