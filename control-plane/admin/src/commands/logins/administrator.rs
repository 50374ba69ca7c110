//! `revoqctl administrator`: administrators and their certificates.
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use revoq_credentials::AdministratorName;
use revoq_credentials::pem;
use revoq_proto::context::Bundle;
use revoq_proto::v1;
use revoq_proto::v1::administrators_client::AdministratorsClient;
use serde::Serialize;

use crate::api::{ControlPlaneClient, rpc};
use crate::app::CommandContext;
use crate::commands::arguments::ttl_ms;
use crate::error::Error;
use crate::files;
use crate::parse;
use crate::view::{Administrator, CommittedChange, List};

/// Manage administrators
#[derive(Debug, Subcommand)]
pub enum AdministratorCommand {
    /// Issue an administrator certificate, as a bundle for `revoqctl --context`
    ///
    /// With --tenant, the administrator is bound to that tenant; otherwise they have the same scope as you.
    Issue(IssueAdministratorArgs),
    /// Replace an administrator's certificate, keeping the role and tenant; the previous one stops working
    Reissue {
        /// The administrator's name
        name: AdministratorName,
        /// The new certificate.
        #[command(flatten)]
        certificate: AdministratorCertificateArgs,
    },
    /// List the administrators
    List,
    /// Remove an administrator, so that their certificate is no longer accepted
    Remove {
        /// The administrator's name
        name: AdministratorName,
    },
}

/// The arguments of `administrator issue`.
#[derive(Debug, Args)]
pub struct IssueAdministratorArgs {
    /// The administrator's name
    pub name: AdministratorName,
    /// The role to grant
    #[arg(long, value_enum)]
    pub role: AdministratorRoleArg,
    /// The certificate.
    #[command(flatten)]
    pub certificate: AdministratorCertificateArgs,
}

/// The arguments that `administrator issue` and `reissue` share.
#[derive(Debug, Args)]
pub struct AdministratorCertificateArgs {
    /// How long the certificate is valid [default: chosen by the control plane]
    #[arg(long, value_parser = parse::lifetime, value_name = "DURATION")]
    pub ttl: Option<Duration>,
    /// Write the bundle to a new file that only you can read, instead of printing it
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// Sign this certificate signing request (PEM or DER), and output only the certificate
    #[arg(long, value_name = "FILE")]
    pub csr: Option<PathBuf>,
}

/// The role of an administrator or API token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum AdministratorRoleArg {
    /// Full access.
    Administrator,
    /// Manage credentials and sessions, but not nodes, administrators, authorities, tenants, policies or
    /// settings.
    Operator,
    /// Read-only access, and publish and follow messages.
    Messenger,
    /// Read-only access.
    Auditor,
}

impl AdministratorRoleArg {
    pub(crate) fn wire(self) -> i32 {
        match self {
            AdministratorRoleArg::Administrator => v1::Role::Administrator.into(),
            AdministratorRoleArg::Operator => v1::Role::Operator.into(),
            AdministratorRoleArg::Messenger => v1::Role::Messenger.into(),
            AdministratorRoleArg::Auditor => v1::Role::Auditor.into(),
        }
    }
}

#[derive(Serialize)]
struct IssuedAdministrator {
    revision: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    bundle: Option<Bundle>,
    #[serde(skip_serializing_if = "Option::is_none")]
    certificate_pem: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    file: Option<PathBuf>,
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`], [`Error::File`].
pub async fn run(app: &mut CommandContext<'_>, command: AdministratorCommand) -> Result<(), Error> {
    match command {
        AdministratorCommand::Issue(arguments) => issue(app, &arguments).await,
        AdministratorCommand::Reissue { name, certificate } => reissue(app, &name, &certificate).await,
        AdministratorCommand::List => {
            let response = all(app).await?;
            app.output.list(&List::<Administrator>::new(response.revision, response.administrators))
        }
        AdministratorCommand::Remove { name } => {
            let api = app.api()?;
            remove(app, &api, "administrator", &name).await
        }
    }
}

pub(crate) async fn all(app: &mut CommandContext<'_>) -> Result<v1::ListAdministratorsResponse, Error> {
    app.api()?.read(v1::ListAdministratorsRequest {}, rpc!(AdministratorsClient::list)).await
}

/// Removes an administrator or API token. `noun` says which, for the output.
pub(crate) async fn remove(
    app: &mut CommandContext<'_>,
    api: &ControlPlaneClient,
    noun: &str,
    name: &AdministratorName,
) -> Result<(), Error> {
    let request = v1::RemoveAdministratorRequest { name: name.to_string() };
    let response = api.change(request, rpc!(AdministratorsClient::remove)).await?;
    let text = format!("{noun} {name} removed; revision {}\n", response.revision);
    app.output.document_or_text(&CommittedChange::from(response), || text)
}

async fn issue(app: &mut CommandContext<'_>, arguments: &IssueAdministratorArgs) -> Result<(), Error> {
    let csr = prepare(&arguments.certificate)?;
    let role = arguments.role.wire();
    let within = app.scope().await?.map(|tenant| v1::RoleWithin { tenant: tenant.to_string(), role });
    let request = v1::IssueAdministratorRequest {
        name: arguments.name.to_string(),
        role: if within.is_some() { v1::Role::Unspecified.into() } else { role },
        within,
        ttl_ms: ttl_ms(arguments.certificate.ttl),
        csr: csr.into(),
    };
    let api = app.api()?;
    let response = api.change(request, rpc!(AdministratorsClient::issue)).await?;
    output(app, &api, &arguments.certificate, response)
}

async fn reissue(
    app: &mut CommandContext<'_>,
    name: &AdministratorName,
    arguments: &AdministratorCertificateArgs,
) -> Result<(), Error> {
    let api = app.api()?;
    let csr = prepare(arguments)?.into();
    let request =
        v1::ReissueAdministratorRequest { name: name.to_string(), ttl_ms: ttl_ms(arguments.ttl), csr };
    let response = api.change(request, rpc!(AdministratorsClient::reissue)).await?;
    app.note(&format!(
        "The previous certificate of {name} no longer works: update the contexts that use it."
    ));
    output(app, &api, arguments, response)
}

/// Checks the output file, and returns the signing request, which is empty if there is none.
fn prepare(arguments: &AdministratorCertificateArgs) -> Result<Vec<u8>, Error> {
    if let Some(path) = &arguments.out {
        // Check before issuing, because the key is lost if it cannot be written.
        files::write(path, "", files::PRIVATE, false)?;
        std::fs::remove_file(path).map_err(Error::file("write", path))?;
    }
    arguments.csr.as_ref().map_or(Ok(Vec::new()), |path| files::read_der(path, pem::CERTIFICATE_REQUEST))
}

fn output(
    app: &mut CommandContext<'_>,
    api: &ControlPlaneClient,
    arguments: &AdministratorCertificateArgs,
    response: v1::IssueAdministratorResponse,
) -> Result<(), Error> {
    let certificate = pem::encode_certificates(&response.certificates);
    let own_key = response.private_key.is_empty();
    // The issuer's own endpoints come first, because they may be the only ones that work outside the cluster.
    let mut endpoints = api.bundle().endpoints.clone();
    endpoints
        .extend(response.replicas.into_iter().filter(|replica| !api.bundle().endpoints.contains(replica)));
    let bundle = Bundle {
        cluster: api.bundle().cluster.clone(),
        endpoints,
        authority: pem::encode(pem::CERTIFICATE, &response.cluster_authority),
        certificate: certificate.clone(),
        key: pem::encode(pem::PRIVATE_KEY, &response.private_key),
    };
    let text = if own_key { certificate.clone() } else { bundle.to_toml() };
    let mut issued =
        IssuedAdministrator { revision: response.revision, bundle: None, certificate_pem: None, file: None };
    if let Some(path) = &arguments.out {
        files::write(path, &text, files::PRIVATE, false)?;
        issued.file = Some(path.clone());
        let note = format!("written to {}; revision {}\n", path.display(), response.revision);
        return app.output.document_or_text(&issued, || note);
    }
    if own_key {
        issued.certificate_pem = Some(certificate);
    } else {
        issued.bundle = Some(bundle);
        app.note("The key below is not shown again: save this bundle in a file that only you can read.");
    }
    app.output.document_or_text(&issued, || text)
}
