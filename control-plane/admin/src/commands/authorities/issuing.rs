//! The `revoqctl authority` commands that apply only to issuing authorities.
use std::path::{Path, PathBuf};

use clap::Subcommand;
use revoq_credentials::AuthorityName;
use revoq_credentials::pem;
use revoq_proto::v1;
use revoq_proto::v1::authority_requests_client::AuthorityRequestsClient;
use revoq_proto::v1::published_crls_client::PublishedCrlsClient;
use serde::Serialize;

use crate::api::rpc;
use crate::app::CommandContext;
use crate::error::Error;
use crate::files;
use crate::output::details;
use crate::view::{AuthorityCreated, AuthoritySigningRequest, CommittedChange, List, PublishedCrl};

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum IssuingAuthorityCommand {
    /// Print a signing request (CSR), to issue certificates under your company's CA
    ///
    /// For a new name, this generates a key that never leaves the cluster. For an existing authority, the
    /// request renews it with the same key. Install the signed certificate with `revoqctl authority complete`.
    Request {
        /// The authority's name
        name: AuthorityName,
        /// The subject, such as 'CN=Devices,O=Acme,C=DE' [default: CN=NAME]
        #[arg(long, default_value = "", hide_default_value = true)]
        subject: String,
        /// Use this key in the replicas' signer, such as Vault or an HSM, instead of generating one
        #[arg(long, value_name = "NAME")]
        key: Option<String>,
        /// Write the request to a new file instead of printing it
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// List the authorities that await their certificate
    Requests,
    /// Delete a pending request and its key
    CancelRequest {
        /// The authority's name
        name: AuthorityName,
    },
    /// Install the certificate that your company's CA signed, to create or renew an authority
    Complete {
        /// The authority's name
        name: AuthorityName,
        /// PEM or DER files with that certificate and every one above it, including the root, in any order
        #[arg(required = true, value_name = "FILE")]
        chain: Vec<PathBuf>,
    },
    /// Print an issuing authority's revocation list as PEM
    Crl {
        /// The authority's name
        name: AuthorityName,
        /// Write the list to this file, replacing it atomically
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
}

pub(crate) async fn run(app: &mut CommandContext<'_>, command: IssuingAuthorityCommand) -> Result<(), Error> {
    let tenant = app.tenant().await?.to_string();
    let api = app.api()?;
    match command {
        IssuingAuthorityCommand::Request { name, subject, key, out } => {
            if key.is_some() {
                api.check_version().await?;
            }
            let message = v1::RequestAuthorityRequest { tenant, name: name.to_string(), subject, key };
            let response = api.change(message, rpc!(AuthorityRequestsClient::create)).await?;
            let request = AuthoritySigningRequest::from(
                response.request.ok_or(Error::IncompleteResponse("the request"))?,
            );
            deliver(app, &request, &request.csr_pem, out.as_deref(), false)?;
            app.note(&format!(
                "Have it signed as a CA certificate, then run `revoqctl authority complete {name} CERTIFICATE CHAIN`."
            ));
            Ok(())
        }
        IssuingAuthorityCommand::Requests => {
            let found =
                api.read(v1::ListAuthoritiesRequest { tenant }, rpc!(AuthorityRequestsClient::list)).await?;
            app.output.list(&List::<AuthoritySigningRequest>::new(found.revision, found.requests))
        }
        IssuingAuthorityCommand::CancelRequest { name } => {
            let message = v1::AuthorityName { tenant, name: name.to_string() };
            let change =
                CommittedChange::from(api.change(message, rpc!(AuthorityRequestsClient::cancel)).await?);
            app.output.document_or_text(&change, || format!("request {name} cancelled\n"))
        }
        IssuingAuthorityCommand::Complete { name, chain } => {
            let chain =
                chain.iter().map(|path| files::read_certificates(path)).collect::<Result<Vec<_>, _>>()?;
            let chain = pem::encode_certificates(&chain.concat()).into();
            let message = v1::CompleteAuthorityRequest { tenant, name: name.to_string(), chain };
            let response = api.change(message, rpc!(AuthorityRequestsClient::complete)).await?;
            let created =
                AuthorityCreated::new(response).ok_or(Error::IncompleteResponse("the authority"))?;
            app.warn(&created.warnings);
            app.output.document_or_text(&created, || details(&created.authority))
        }
        IssuingAuthorityCommand::Crl { name, out } => {
            let message = v1::AuthorityName { tenant, name: name.to_string() };
            let crl = PublishedCrl::from(api.read(message, rpc!(PublishedCrlsClient::show)).await?);
            deliver(app, &crl, &crl.pem, out.as_deref(), true)
        }
    }
}

/// Prints `pem`, or writes it to `out`. JSON and YAML output show `document`.
fn deliver(
    app: &mut CommandContext<'_>,
    document: &impl Serialize,
    pem: &str,
    out: Option<&Path>,
    replace: bool,
) -> Result<(), Error> {
    let Some(path) = out else { return app.output.document_or_text(document, || pem.to_owned()) };
    files::write(path, pem, files::PUBLIC, replace)?;
    app.note(&format!("written to {}", path.display()));
    app.output.document(document)
}
