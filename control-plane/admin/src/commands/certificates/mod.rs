//! `revoqctl certificate`: device certificates.

mod bulk;
mod issue;
pub mod renewal;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use revoq_credentials::{AuthorityName, DeviceName, Selector, State, TenantName, Transition};
use revoq_proto::v1;
use revoq_proto::v1::certificates_client::CertificatesClient;
use revoq_proto::v1::devices_client::DevicesClient;

use super::arguments::{CertificateSelectorArgs, LimitArg, SelectorArgs, ttl_ms};
use super::pages::{self, FetchedPage};
use super::revocation::transition::{self, NamedTransitionArgs, TransitionArgs};
use crate::api::{ControlPlaneClient, rpc};
use crate::app::CommandContext;
use crate::commands::revocation::suspensions::{self, ReactivationArgs};
use crate::error::{Error, exit};
use crate::files;
use crate::output::rows;
use crate::parse::{self};
use crate::view::{Certificate, CredentialExplanation, List};
use bulk::revoke::RevokeCertificatesArgs;
use issue::{IssueCertificateArgs, SignCertificateArgs};

/// Manage device certificates
#[derive(Debug, Subcommand)]
pub enum CertificateCommand {
    /// Issue a certificate with a new key, which is shown once and stored nowhere
    Issue(IssueCertificateArgs),
    /// Issue a certificate for the device's own key, from a certificate signing request
    Sign(SignCertificateArgs),
    /// Register many existing certificates from a bundle, an export, a directory or a CSV file
    Import(bulk::import::ImportCertificatesArgs),
    /// Register an existing certificate, even a self-signed, CA:TRUE or X.509 v1 one
    Register {
        /// The device; created if it does not exist
        device: DeviceName,
        /// The certificate: a PEM, DER or PKCS#7 file, or the directory that `certificate issue --out` wrote
        #[arg(value_name = "FILE")]
        certificate: PathBuf,
    },
    /// Accept certificates that await approval; suspensions stay in place
    ///
    /// An authority with the registration mode `on-approval` registers each new certificate as suspended. This command
    /// accepts only those, and skips any whose device, authority or tenant is denied. To hold a certificate back,
    /// suspend it. To turn it down, revoke it.
    Approve(bulk::approve::ApproveCertificatesArgs),
    /// List certificates
    List(ListCertificatesArgs),
    /// Show a certificate
    Show(CertificateSelectorArgs),
    /// Explain whether a broker node would accept a certificate now, and why
    Explain(SelectorArgs),
    /// Reject certificates until they are reactivated, and cut their sessions
    Suspend(NamedTransitionArgs<SelectorArgs, TransitionArgs>),
    /// Accept suspended certificates again, or undo one suspension
    Reactivate(ReactivationArgs<SelectorArgs>),
    /// Permanently reject certificates, and cut their sessions
    ///
    /// With --device, the device stays, and can get a new certificate. To revoke a device, an authority or a tenant itself,
    /// use `device revoke`, `authority revoke` or `tenant revoke`.
    #[command(mut_arg("expect", transition::show_expect))]
    Revoke(RevokeCertificatesArgs),
    /// Delete certificates; those that an authority issued are still rejected until they expire
    #[command(mut_arg("expect", transition::show_expect))]
    Delete(NamedTransitionArgs<SelectorArgs, TransitionArgs>),
}

/// The arguments of `certificate list`.
#[derive(Debug, Args)]
pub struct ListCertificatesArgs {
    /// List only this device's certificates
    #[arg(long)]
    pub device: Option<DeviceName>,
    /// List only this authority's certificates
    #[arg(long)]
    pub authority: Option<AuthorityName>,
    /// List only certificates in this state, regardless of the state of their device, authority or tenant
    #[arg(long, value_enum)]
    pub state: Option<CredentialStateArg>,
    /// List only certificates that expire between now and this much later, for example 30d
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    pub expires_within: Option<Duration>,
    /// List only the certificates that `cluster status` counts as expiring or expired
    #[arg(long, conflicts_with = "expires_within")]
    pub needs_renewal: bool,
    /// The maximum number of results.
    #[command(flatten)]
    pub limit: LimitArg,
}

/// A value of `--state`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[expect(missing_docs, reason = "documented on `State`")]
pub enum CredentialStateArg {
    Inactive,
    Active,
    Suspended,
    Revoked,
    Deleted,
}

impl From<CredentialStateArg> for v1::State {
    fn from(name: CredentialStateArg) -> v1::State {
        v1::State::from(match name {
            CredentialStateArg::Inactive => State::Inactive,
            CredentialStateArg::Active => State::Active,
            CredentialStateArg::Suspended => State::Suspended,
            CredentialStateArg::Revoked => State::Revoked,
            CredentialStateArg::Deleted => State::Deleted,
        })
    }
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`], [`Error::File`], and those of [`transition::run`].
pub async fn run(app: &mut CommandContext<'_>, command: CertificateCommand) -> Result<(), Error> {
    match command {
        CertificateCommand::Issue(arguments) => issue::issue(app, &arguments).await,
        CertificateCommand::Sign(arguments) => issue::sign(app, &arguments).await,
        CertificateCommand::Register { device, certificate } => {
            issue::register(app, &device, &certificate).await
        }
        CertificateCommand::List(arguments) => list(app, &arguments).await,
        CertificateCommand::Show(arguments) => {
            let selector = arguments.target()?.wire;
            let answer = app.api()?.read(selector, rpc!(CertificatesClient::show)).await?;
            app.output.one(&Certificate::from(answer))
        }
        CertificateCommand::Explain(arguments) => explain(app, &arguments).await,
        CertificateCommand::Suspend(of) => {
            transition::run(app, of.name.target(app).await?, Transition::Suspend, &of.how).await
        }
        CertificateCommand::Reactivate(ReactivationArgs { undo: Some(revision), selection, how }) => {
            let has_selection = selection.optional(app).await?.is_some();
            suspensions::undo(app, revision, has_selection, &how).await
        }
        CertificateCommand::Reactivate(of) => {
            transition::run(app, of.selection.target(app).await?, Transition::Reactivate, &of.how).await
        }
        CertificateCommand::Import(arguments) => bulk::import::run(app, arguments).await,
        CertificateCommand::Approve(arguments) => bulk::approve::run(app, &arguments).await,
        CertificateCommand::Revoke(of) => revoke(app, &of).await,
        CertificateCommand::Delete(of) => {
            let target = of.name.target(app).await?;
            refuse_owner(&target.selector, "delete")?;
            transition::run(app, target, Transition::Delete, &of.how).await
        }
    }
}

async fn revoke(app: &mut CommandContext<'_>, arguments: &RevokeCertificatesArgs) -> Result<(), Error> {
    if let Some(path) = &arguments.from {
        return bulk::revoke::from_file(app, path, arguments).await;
    }
    let target = arguments.name.target(app).await?;
    if let Selector::Device { name, .. } = &target.selector {
        return bulk::revoke::of_device(app, name, &arguments.how).await;
    }
    refuse_owner(&target.selector, "revoke")?;
    transition::run(app, target, Transition::Revoke(arguments.how.reason), &arguments.how.how).await
}

/// Refuses a selector that names the owner of certificates, because the change would destroy the owner too.
fn refuse_owner(selector: &Selector, verb: &str) -> Result<(), Error> {
    let (owner, certificates) = match selector {
        Selector::Device { name, .. } => {
            (format!("device {verb} '{name}'"), format!("revoke --device '{name}'"))
        }
        Selector::Authority { name, .. } => {
            (format!("authority {verb} {name}"), format!("{verb} --authority {name} --issued-before now"))
        }
        Selector::Tenant(name) => (format!("tenant {verb} {name}"), format!("{verb} --issued-before now")),
        _ => return Ok(()),
    };
    let flag = selector.tenant().filter(|tenant| **tenant != TenantName::default());
    let flag = flag.map_or_else(String::new, |tenant| format!(" --tenant {tenant}"));
    Err(Error::Usage(format!(
        "nothing changed: for the certificates of {selector}, use `revoqctl certificate {certificates}{flag}`; to {verb} it \
         with everything in it, use `revoqctl {owner}{flag}`"
    )))
}

async fn list(app: &mut CommandContext<'_>, arguments: &ListCertificatesArgs) -> Result<(), Error> {
    let api = app.api()?;
    let text = |name: Option<&str>| name.unwrap_or_default().to_owned();
    let state = arguments.state.map_or(v1::State::Unspecified, v1::State::from);
    let request = v1::ListCertificatesRequest {
        tenant: app.tenant().await?.to_string(),
        device: text(arguments.device.as_ref().map(DeviceName::as_str)),
        authority: text(arguments.authority.as_ref().map(AuthorityName::as_str)),
        state: state.into(),
        expires_within_ms: arguments.expires_within.map(|within| ttl_ms(Some(within))),
        needs_renewal: arguments.needs_renewal,
        ..Default::default()
    };
    if request.expires_within_ms.is_some() || request.needs_renewal {
        api.check_version().await?;
    }
    let fetch = async |page_size, page_token| {
        let request = v1::ListCertificatesRequest { page_size, page_token, ..request.clone() };
        let answer = api.read(request, rpc!(CertificatesClient::list)).await?;
        let items = answer.certificates.into_iter().map(|c| Certificate::from(c).without_pem()).collect();
        Ok(FetchedPage { items, next_page_token: answer.next_page_token, revision: answer.revision })
    };
    let list: List<Certificate> = pages::collect("certificates", arguments.limit.limit, fetch).await?;
    app.output.list(&list)
}

async fn explain(app: &mut CommandContext<'_>, arguments: &SelectorArgs) -> Result<(), Error> {
    let target = arguments.target(app).await?;
    let api = app.api()?;
    let Selector::Device { tenant, name } = &target.selector else {
        let file = arguments.one.certificate.as_ref().map(PathBuf::from).filter(|path| path.exists());
        let explanation = match (explain_one(&api, target.wire.clone()).await, file) {
            (Err(unknown), Some(file)) if unknown.exit_code() == exit::NOT_FOUND => {
                let chain = files::read_certificates(&file)?.into_iter().map(Into::into).collect();
                let call = rpc!(CertificatesClient::explain_first_use);
                let remedy = "no first-use rule applies to it either. Register it with `revoqctl certificate register \
                              DEVICE FILE`, or set a rule for its authority with `revoqctl authority registration`";
                let what = "a registration of the certificate";
                let value = file.display().to_string();
                match api.read(v1::FirstUseRequest { chain }, call).await {
                    Ok(explanation) => explanation.into(),
                    Err(error) if error.exit_code() == exit::NOT_FOUND => {
                        return Err(Error::NotFound { what, value, remedy });
                    }
                    Err(_) => return Err(unknown),
                }
            }
            (explained, _) => explained?,
        };
        return app.output.document_or_text(&explanation, || text(&explanation));
    };
    // A device can authenticate with any of its certificates, so explain each one.
    let request = v1::DeviceName { tenant: tenant.to_string(), name: name.to_string() };
    let answer = api.read(request, rpc!(DevicesClient::show)).await?;
    let mut list = List { revision: Some(answer.revision), items: Vec::new() };
    for certificate in answer.certificates {
        let selector = v1::selector::Selector::CertificateId(certificate.id);
        list.items.push(explain_one(&api, v1::Selector { selector: Some(selector) }).await?);
    }
    if list.items.is_empty() {
        app.note(&format!("device {name} has no certificates: it cannot authenticate with one"));
    }
    app.output.document_or_text(&list, || list.items.iter().map(text).collect::<Vec<_>>().join("\n"))
}

async fn explain_one(
    api: &ControlPlaneClient,
    selector: v1::Selector,
) -> Result<CredentialExplanation, Error> {
    api.read(selector, rpc!(CertificatesClient::explain)).await.map(CredentialExplanation::from)
}

fn text(explanation: &CredentialExplanation) -> String {
    let verdict = if explanation.allowed { "would be accepted" } else { "would be rejected" };
    format!("{}{verdict} (at revision {})\n", rows(&explanation.checks), explanation.revision)
}
