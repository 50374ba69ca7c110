//! `revoqctl certificate approve`: reactivates the certificates that await approval, and no others.
//!
//! A list shows them as suspended. Only a certificate's explanation tells them from deliberate suspensions.
use clap::{ArgGroup, Args};
use revoq_credentials::{AuthorityName, DeviceName, Millis};
use revoq_proto::v1;
use revoq_proto::v1::authorities_client::AuthoritiesClient;
use revoq_proto::v1::certificates_client::CertificatesClient;
use revoq_proto::v1::credentials_client::CredentialsClient;
use revoq_proto::v1::devices_client::DevicesClient;
use serde::Serialize;
use tonic::Status;

use super::{send_all, show};
use crate::api::{ControlPlaneClient, rpc};
use crate::app::CommandContext;
use crate::commands::arguments;
use crate::commands::pages::{self, FetchedPage};
use crate::commands::revocation::transition::{is_interactive, prompt_yes};
use crate::error::Error;
use crate::fence::WaitArgs;
use crate::output::rows;
use crate::parse;
use crate::view::{AWAITS_APPROVAL, Certificate, Fence, plural};

/// The arguments of `certificate approve`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("selected").required(true)))]
pub struct ApproveCertificatesArgs {
    /// The certificate's id or SHA-256 fingerprint, or a PEM or DER file
    #[arg(group = "selected")]
    pub certificate: Option<String>,
    /// Approve the certificates of this device
    #[arg(long, group = "selected")]
    pub device: Option<DeviceName>,
    /// Approve the certificates of this authority
    #[arg(long, group = "selected")]
    pub authority: Option<AuthorityName>,
    /// Approve the certificates of the whole tenant
    #[arg(long, group = "selected")]
    pub all: bool,
    /// Approve only certificates that first connected before this time: 2026-03-01T12:00:00Z, "90m ago"
    #[arg(long, value_name = "TIME", value_parser = arguments::time, conflicts_with = "certificate")]
    pub issued_before: Option<Millis>,
    /// List the certificates that await approval, and change nothing
    #[arg(long, conflicts_with_all = crate::fence::WAITING)]
    pub dry_run: bool,
    /// Whether to wait for the fence.
    #[command(flatten)]
    pub wait: WaitArgs,
    /// A comment for the audit log, at most 256 bytes
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub comment: String,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
}

/// The result of an approval or its dry run.
#[derive(Default, Serialize)]
struct Approval {
    dry_run: bool,
    /// The revision whose fence covers every approval. Null if nothing was changed.
    revision: Option<u64>,
    approved: Vec<Certificate>,
    /// The number of selected certificates that stay suspended.
    skipped: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    fence: Option<Fence>,
}

impl Approval {
    fn summary(&self) -> String {
        let table = if self.approved.is_empty() { String::new() } else { rows(&self.approved) };
        let prefix = if self.dry_run { "dry run: " } else { "" };
        let approved = plural(self.approved.len() as u64, "certificate");
        let revision = self.revision.map_or_else(String::new, |revision| format!("; revision {revision}"));
        format!("{table}{prefix}approve {approved}, {} left suspended{revision}\n", self.skipped)
    }
}

pub(in crate::commands) async fn run(
    app: &mut CommandContext<'_>,
    arguments: &ApproveCertificatesArgs,
) -> Result<(), Error> {
    let api = app.api()?.quiet();
    let selected = match &arguments.certificate {
        Some(text) => vec![one_pending(&api, v1::Selector::from(&parse::certificate(text)?)).await?],
        None => suspended(&api, app.tenant().await?.to_string(), arguments).await?,
    };
    // Only a rule registers pending certificates, and they have never been accepted.
    let mut pending = selected.clone();
    pending.retain(|certificate| !certificate.authority.is_empty() && certificate.first_used_ms == 0);
    let answers = send_all(&each(&pending), true, |one| is_pending(&api, &one[0])).await?;
    let pending: Vec<_> =
        pending.into_iter().zip(answers).filter_map(|(one, is)| is.then_some(one)).collect();
    let view = |certificate| Certificate::from(certificate).without_pem();
    let mut result = Approval {
        dry_run: true,
        approved: pending.iter().cloned().map(view).collect(),
        skipped: selected.len() - pending.len(),
        ..Approval::default()
    };
    if arguments.dry_run {
        return show(app, &result, &result.summary(), Ok(None));
    }
    if arguments.certificate.is_none() && !pending.is_empty() && !arguments.yes && is_interactive() {
        prompt_yes(app, result.summary().trim_end())?;
    }
    let approved = send_all(&each(&pending), false, |one| approve(&api, &one[0], &arguments.comment)).await?;
    result.dry_run = false;
    result.revision = approved.iter().flatten().map(|certificate| certificate.revision).max();
    result.approved = approved.into_iter().flatten().map(view).collect();
    result.skipped = selected.len() - result.approved.len();
    let fence = match result.revision {
        Some(revision) => arguments.wait.run(&api, revision).await,
        None => Ok(None),
    };
    result.fence = fence.as_ref().ok().cloned().flatten();
    show(app, &result, &result.summary(), fence)
}

/// Returns one request's part for each certificate.
fn each(certificates: &[v1::Certificate]) -> Vec<&[v1::Certificate]> {
    certificates.chunks(1).collect()
}

/// Fetches one certificate, and fails unless it awaits approval.
async fn one_pending(api: &ControlPlaneClient, selector: v1::Selector) -> Result<v1::Certificate, Error> {
    let certificate = api.read(selector, rpc!(CertificatesClient::show)).await?;
    let cause = match failed_check(api, &certificate).await? {
        Some(check) if check.finding == AWAITS_APPROVAL => return Ok(certificate),
        Some(check) => {
            format!("{} is {}. Only `reactivate` lifts a suspension", check.subject, check.finding)
        }
        None => "it is already accepted".to_owned(),
    };
    Err(Status::failed_precondition(format!("certificate {} cannot be approved: {cause}", certificate.id))
        .into())
}

/// Lists the suspended certificates that the arguments select.
async fn suspended(
    api: &ControlPlaneClient,
    tenant: String,
    arguments: &ApproveCertificatesArgs,
) -> Result<Vec<v1::Certificate>, Error> {
    // A list for a misspelled name would be empty, and the command would succeed.
    if let Some(name) = &arguments.device {
        let request = v1::DeviceName { tenant: tenant.clone(), name: name.to_string() };
        api.read(request, rpc!(DevicesClient::show)).await?;
    }
    if let Some(name) = &arguments.authority {
        let request = v1::AuthorityName { tenant: tenant.clone(), name: name.to_string() };
        api.read(request, rpc!(AuthoritiesClient::root)).await?;
    }
    let request = v1::ListCertificatesRequest {
        tenant,
        device: arguments.device.as_ref().map_or_default(ToString::to_string),
        authority: arguments.authority.as_ref().map_or_default(ToString::to_string),
        state: v1::State::Suspended.into(),
        ..Default::default()
    };
    let fetch = async |page_size, page_token| {
        let request = v1::ListCertificatesRequest { page_size, page_token, ..request.clone() };
        let answer = api.read(request, rpc!(CertificatesClient::list)).await?;
        let mut items = answer.certificates;
        items.retain(|certificate| arguments.issued_before.is_none_or(|time| certificate.issued_ms < time.0));
        Ok(FetchedPage { items, next_page_token: answer.next_page_token, revision: answer.revision })
    };
    Ok(pages::collect("certificates", None, fetch).await?.items)
}

fn by_id(certificate: &v1::Certificate) -> v1::Selector {
    v1::Selector { selector: Some(v1::selector::Selector::CertificateId(certificate.id.clone())) }
}

/// Returns the first reason for which the certificate is rejected.
async fn failed_check(
    api: &ControlPlaneClient,
    certificate: &v1::Certificate,
) -> Result<Option<v1::explain_response::Check>, Error> {
    let explanation = api.read(by_id(certificate), rpc!(CertificatesClient::explain)).await?;
    Ok(explanation.checks.into_iter().find(|check| !check.passed))
}

async fn is_pending(api: &ControlPlaneClient, certificate: &v1::Certificate) -> Result<bool, Error> {
    Ok(failed_check(api, certificate).await?.is_some_and(|check| check.finding == AWAITS_APPROVAL))
}

/// Approves a certificate, and returns it in its new state. Returns `None` if it no longer awaits approval, because
/// another administrator may have approved and suspended it during the prompt.
async fn approve(
    api: &ControlPlaneClient,
    certificate: &v1::Certificate,
    comment: &str,
) -> Result<Option<v1::Certificate>, Error> {
    if !is_pending(api, certificate).await? {
        return Ok(None);
    }
    let request = v1::TransitionRequest {
        transition: v1::Transition::Reactivate.into(),
        selector: Some(by_id(certificate)),
        comment: comment.to_owned(),
        ..Default::default()
    };
    api.change(request, rpc!(CredentialsClient::transition)).await?;
    api.read(by_id(certificate), rpc!(CertificatesClient::show)).await.map(Some)
}
