//! `revoqctl authority`: device authorities.

pub mod crl;
pub mod issuing;
pub mod registration;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use revoq_credentials::{AuthorityName, Selector, Transition, pem, x509};
use revoq_proto::v1;
use revoq_proto::v1::authorities_client::AuthoritiesClient;
use revoq_proto::v1::declaration::Object;
use revoq_proto::v1::keys_client::KeysClient;
use revoq_proto::v1::restores_client::RestoresClient;
use serde::Serialize;

use super::arguments::ttl_ms;
use super::changed;
use super::revocation::transition::{self, NamedTransitionArgs, RevocationArgs, TransitionArgs};
use crate::api::rpc;
use crate::app::CommandContext;
use crate::commands::configuration::RepeatArgs;
use crate::error::Error;
use crate::fence::WaitArgs;
use crate::output::details;
use crate::view::{Authority, AuthorityCreated, CommittedChange, List, plural};
use crate::{files, parse};
use issuing::IssuingAuthorityCommand;
use registration::{DeviceTemplateArgs, RegistrationMode};

/// Manage the authorities that sign device certificates, including external ones
#[derive(Debug, Subcommand)]
pub enum AuthorityCommand {
    /// Create an authority with a new key
    Create(CreateAuthorityArgs),
    /// The commands for issuing authorities.
    #[command(flatten)]
    Issuing(IssuingAuthorityCommand),
    /// Trust an external authority
    ///
    /// Its devices can connect once their certificates are registered, either with
    /// `revoqctl certificate register` or, with --registration, on first connection. Suspending, revoking or
    /// deleting the authority rejects every registered certificate that it signed, and cuts their sessions.
    Trust(TrustAuthorityArgs),
    /// Change how an external authority's certificates are registered
    ///
    /// If you omit --device-name or --label, its current value is kept. The mode `required` discards both.
    /// Existing devices keep their names and labels.
    Registration(RegistrationArgs),
    /// After a recovery by release 0.4.0, confirm that no other authority can have registered this one's devices
    ///
    /// Run this only if a rejected certificate's reason asks for it. First trust any CA certificate that also places the
    /// devices below another authority, so that its denials apply. In any other cluster, this changes nothing.
    ConfirmIssuers(AuthorityNameArgs),
    /// List the authorities of a tenant
    List,
    /// Show an authority
    Show(AuthorityNameArgs),
    /// Print an authority's certificate as PEM, for devices and servers to trust
    Root {
        /// The target of the command.
        #[command(flatten)]
        name: AuthorityNameArgs,
        /// Write the certificate to a new file instead of printing it
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// Reject an authority's certificates until it is reactivated, and cut their sessions
    Suspend(NamedTransitionArgs<AuthorityNameArgs, TransitionArgs>),
    /// Undo a suspension
    Reactivate(NamedTransitionArgs<AuthorityNameArgs, TransitionArgs>),
    /// Permanently reject an authority's certificates, and cut their sessions
    #[command(mut_arg("expect", transition::show_expect))]
    Revoke(NamedTransitionArgs<AuthorityNameArgs, RevocationArgs>),
    /// Delete an authority; its certificates are no longer accepted
    #[command(mut_arg("expect", transition::show_expect))]
    Delete(NamedTransitionArgs<AuthorityNameArgs, TransitionArgs>),
}

/// The argument that names an authority.
#[derive(Debug, Args)]
pub struct AuthorityNameArgs {
    /// The authority's name
    pub name: AuthorityName,
}

/// The arguments of `authority create`.
#[derive(Debug, Args)]
pub struct CreateAuthorityArgs {
    /// The target of the command.
    #[command(flatten)]
    pub name: AuthorityNameArgs,
    /// The subject's common name [default: the authority's name]
    #[arg(long, default_value = "", hide_default_value = true)]
    pub common_name: String,
    /// How long the authority is valid [default: ten years]
    #[arg(long, value_parser = parse::lifetime, value_name = "DURATION")]
    pub ttl: Option<Duration>,
    /// Use this key in the replicas' signer, such as Vault or an HSM, instead of generating one
    #[arg(long, value_name = "NAME")]
    pub key: Option<String>,
    /// Whether the authority may exist.
    #[command(flatten)]
    pub repeat: RepeatArgs,
}

/// The arguments of `authority trust`.
#[derive(Debug, Args)]
pub struct TrustAuthorityArgs {
    /// The target of the command.
    #[command(flatten)]
    pub name: AuthorityNameArgs,
    /// A PEM or DER file that contains only the authority's certificate
    #[arg(long, value_name = "FILE")]
    pub certificate: PathBuf,
    /// How the authority's certificates are registered
    #[arg(long, value_enum, default_value_t)]
    pub registration: RegistrationMode,
    /// Templates for device names and labels.
    #[command(flatten)]
    pub naming: DeviceTemplateArgs,
    /// Whether the authority may exist.
    #[command(flatten)]
    pub repeat: RepeatArgs,
}

/// The arguments of `authority registration`.
#[derive(Debug, Args)]
pub struct RegistrationArgs {
    /// The target of the command.
    #[command(flatten)]
    pub name: AuthorityNameArgs,
    /// How the authority's certificates are registered
    #[arg(value_enum)]
    pub registration: RegistrationMode,
    /// Templates for device names and labels.
    #[command(flatten)]
    pub naming: DeviceTemplateArgs,
    /// Whether to wait for the fence.
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`], [`Error::NotFound`], and those of [`transition::run`].
pub async fn run(app: &mut CommandContext<'_>, command: AuthorityCommand) -> Result<(), Error> {
    match command {
        AuthorityCommand::Create(arguments) => create(app, arguments).await,
        AuthorityCommand::Issuing(command) => issuing::run(app, command).await,
        AuthorityCommand::Trust(arguments) => trust(app, arguments).await,
        AuthorityCommand::Registration(arguments) => registration(app, arguments).await,
        AuthorityCommand::ConfirmIssuers(arguments) => confirm_issuers(app, &arguments).await,
        AuthorityCommand::List => {
            let response = list(app).await?;
            app.output.list(&List::<Authority>::new(response.revision, response.authorities))
        }
        AuthorityCommand::Show(arguments) => {
            let found = find(app, &arguments).await?;
            app.output.one(&Authority::from(found))
        }
        AuthorityCommand::Root { name, out } => root(app, &name, out).await,
        AuthorityCommand::Suspend(of) => change(app, of.name, Transition::Suspend, &of.how).await,
        AuthorityCommand::Reactivate(of) => change(app, of.name, Transition::Reactivate, &of.how).await,
        AuthorityCommand::Revoke(of) => {
            change(app, of.name, Transition::Revoke(of.how.reason), &of.how.how).await
        }
        AuthorityCommand::Delete(of) => change(app, of.name, Transition::Delete, &of.how).await,
    }
}

async fn create(app: &mut CommandContext<'_>, arguments: CreateAuthorityArgs) -> Result<(), Error> {
    if arguments.repeat.if_not_exists {
        let listed = list(app).await?;
        let name = arguments.name.name.as_str();
        let is_described = |authority: &v1::Authority| {
            let subject = x509::parse(&authority.certificate).map_or_default(|parsed| parsed.subject_text);
            authority.name == name && authority.signs && subject.ends_with(&arguments.common_name)
        };
        if listed.authorities.iter().any(is_described) && has_key(app, name, arguments.key.as_deref()).await?
        {
            return RepeatArgs::report(app, name, listed.revision);
        }
    }
    let request = v1::CreateAuthorityRequest {
        tenant: app.tenant().await?.to_string(),
        name: arguments.name.name.to_string(),
        common_name: arguments.common_name,
        ttl_ms: ttl_ms(arguments.ttl),
        key: arguments.key,
    };
    let api = app.api()?;
    if request.key.is_some() {
        api.check_version().await?;
    }
    let response = api.change(request, rpc!(AuthoritiesClient::create)).await?;
    let created = AuthorityCreated::new(response).ok_or(Error::IncompleteResponse("the authority"))?;
    app.output.document_or_text(&created, || details(&created.authority))
}

/// Whether an authority has the external key that the user asked for, if any.
async fn has_key(app: &CommandContext<'_>, authority: &str, key: Option<&str>) -> Result<bool, Error> {
    let Some(key) = key else { return Ok(true) };
    let tenant = app.tenant().await?;
    let keys = app.api()?.limited_to(None).read(v1::ShowKeysRequest {}, rpc!(KeysClient::show)).await?;
    Ok(keys
        .external_keys
        .iter()
        .any(|one| one.tenant == tenant.as_str() && one.authority == authority && one.name == key))
}

async fn trust(app: &mut CommandContext<'_>, arguments: TrustAuthorityArgs) -> Result<(), Error> {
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
    if arguments
        .repeat
        .is_done(app, &request.tenant, &request.name, Object::Authority(request.clone()))
        .await?
    {
        return Ok(());
    }
    let response = app.api()?.change(request, rpc!(AuthoritiesClient::trust)).await?;
    let created = AuthorityCreated::new(response).ok_or(Error::IncompleteResponse("the authority"))?;
    app.warn(&created.warnings);
    app.output.document_or_text(&created, || {
        let linked = plural(created.linked.unwrap_or_default(), "registered certificate");
        format!(
            "{}\nIt signed {linked}. Suspending, revoking or deleting the authority rejects\n\
             every certificate that it signed and cuts their sessions. {}\n",
            details(&created.authority),
            acceptance_note(arguments.registration)
        )
    })
}

/// Describes when an external authority's devices are accepted.
fn acceptance_note(registration: RegistrationMode) -> &'static str {
    match registration {
        RegistrationMode::Required => {
            "Its devices can connect once their certificates are registered:\n\
             `revoqctl certificate register DEVICE FILE`."
        }
        RegistrationMode::OnFirstUse => "Its devices are registered when they first connect.",
        RegistrationMode::OnApproval => {
            "Its devices are registered when they first connect, and accepted\n\
             once you approve them: `revoqctl certificate approve --all`."
        }
    }
}

async fn registration(app: &mut CommandContext<'_>, arguments: RegistrationArgs) -> Result<(), Error> {
    let RegistrationArgs { name, registration, naming, wait } = arguments;
    let before = match find(app, &name).await {
        // A deleted authority is not listed, but its rule may need to be confirmed after a recovery.
        Err(Error::NotFound { .. }) => None,
        found => Some(found?),
    };
    let note = match &before {
        Some(before) if before.state() != v1::State::Revoked => acceptance_note(registration),
        _ => "The authority is revoked or deleted, so it registers no certificates.",
    };
    let request = v1::SetFirstUseRequest {
        tenant: app.tenant().await?.to_string(),
        name: name.name.to_string(),
        first_use: registration.rule(naming, before.and_then(|before| before.first_use))?,
    };
    let api = app.api()?;
    let change = CommittedChange::from(api.change(request, rpc!(AuthoritiesClient::set_first_use)).await?);
    changed::show(app, &api, change, wait, format!("{note}\n")).await
}

async fn confirm_issuers(app: &mut CommandContext<'_>, of: &AuthorityNameArgs) -> Result<(), Error> {
    let request = v1::AuthorityName { tenant: app.tenant().await?.to_string(), name: of.name.to_string() };
    let change =
        CommittedChange::from(app.api()?.change(request, rpc!(RestoresClient::confirm_issuers)).await?);
    app.output.document_or_text(&change, || {
        format!("The issuers of authority {} are confirmed. Repeat any denial that failed.\n", of.name)
    })
}

async fn list(app: &CommandContext<'_>) -> Result<v1::ListAuthoritiesResponse, Error> {
    let request = v1::ListAuthoritiesRequest { tenant: app.tenant().await?.to_string() };
    app.api()?.read(request, rpc!(AuthoritiesClient::list)).await
}

async fn find(app: &CommandContext<'_>, wanted: &AuthorityNameArgs) -> Result<v1::Authority, Error> {
    let all = list(app).await?.authorities;
    let remedy = "`revoqctl authority list` shows the tenant's authorities; check --tenant";
    let missing = || Error::NotFound { what: "authority", value: wanted.name.to_string(), remedy };
    all.into_iter().find(|authority| authority.name == wanted.name.as_str()).ok_or_else(missing)
}

async fn root(
    app: &mut CommandContext<'_>,
    name: &AuthorityNameArgs,
    out: Option<PathBuf>,
) -> Result<(), Error> {
    #[derive(Serialize)]
    struct RootCertificate {
        pem: String,
    }
    let request = v1::AuthorityName { tenant: app.tenant().await?.to_string(), name: name.name.to_string() };
    let response = app.api()?.read(request, rpc!(AuthoritiesClient::root)).await?;
    let root = RootCertificate { pem: pem::encode(pem::CERTIFICATE, &response.certificate) };
    if let Some(path) = out {
        files::write(&path, &root.pem, files::PUBLIC, false)?;
        app.note(&format!("written to {}", path.display()));
        return app.output.document(&root);
    }
    app.output.document_or_text(&root, || root.pem.clone())
}

async fn change(
    app: &mut CommandContext<'_>,
    name: AuthorityNameArgs,
    transition: Transition,
    options: &TransitionArgs,
) -> Result<(), Error> {
    let selector = Selector::Authority { tenant: app.tenant().await?, name: name.name };
    transition::run(app, selector, transition, options).await
}
