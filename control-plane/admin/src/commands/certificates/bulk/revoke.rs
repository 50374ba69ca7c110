//! `revoqctl certificate revoke --from|--certificates-only`: revokes a list of entries.
use std::collections::HashMap;
use std::path::{Path, PathBuf};

use clap::Args;
use clap::builder::Resettable;
use revoq_credentials::limits::BULK_ENTRIES_MAX;
use revoq_credentials::settings::table::REVOCATION_THRESHOLD;
use revoq_credentials::{DeviceName, Fingerprint, x509};
use revoq_proto::v1;
use revoq_proto::v1::bulk_client::BulkClient;
use revoq_proto::v1::bulk_revoke_request::entry::Target;
use revoq_proto::v1::bulk_revoke_request::{Entry, Issuer, Serial};
use revoq_proto::v1::devices_client::DevicesClient;

use super::{entry_at, require_no_errors, send_all, show, split};
use crate::api::{ControlPlaneClient, expecting, rpc};
use crate::app::CommandContext;
use crate::bulk_list::{
    Findings, Location, RevocationListOptions, RevocationTarget, SerialFormat, parse_revocations,
};
use crate::commands::arguments::SelectorArgs;
use crate::commands::revocation::threshold;
use crate::commands::revocation::transition::{RevocationArgs, confirm_irreversible, is_interactive};
use crate::error::Error;
use crate::parse::IssuerName;
use crate::view::BulkRevocationResult;
use crate::{files, parse};

const ISSUER_HELP: &str = "The issuer's distinguished name, or its certificate file, which distinguishes \
                           authorities with the same name; requires --serial or --from";

const DEVICE_COLUMN: &str = "the entries that name a device permanently revoke the device itself, with its passwords \
                             and tokens. To revoke only certificates, list their fingerprints or serial numbers";

type ListedTarget = (Location, RevocationTarget);

/// The entries of one request, and the count that it states.
struct Part<'a> {
    entries: &'a [ListedTarget],
    expect: Option<u64>,
}

/// The arguments of `certificate revoke`.
#[derive(Debug, Args)]
#[command(
    group = clap::ArgGroup::new("serials").args(["serial", "from"]),
    mut_arg("issuer", |issuer| issuer.requires(Resettable::Reset).requires("serials").help(ISSUER_HELP))
)]
pub struct RevokeCertificatesArgs {
    /// The target, unless a file lists the targets.
    #[command(flatten)]
    pub name: SelectorArgs,
    /// Implied by --device
    #[arg(long, requires = "device", conflicts_with = "from")]
    pub certificates_only: bool,
    /// Revoke the entries of a CSV file with a fingerprint, serial or device column; - for standard input.
    /// Serial numbers need an issuer column or --issuer
    #[arg(long, value_name = "FILE", conflicts_with_all = ["certificate", "id", "fingerprint", "BulkSelectorArgs"])]
    pub from: Option<PathBuf>,
    /// The base of the file's serial numbers, unless its header declares it
    #[arg(long, value_enum, value_name = "FORMAT", requires = "from", conflicts_with = "serial")]
    pub serial_format: Option<SerialFormat>,
    /// The options of the revocation.
    #[command(flatten)]
    pub how: RevocationArgs,
}

pub(in crate::commands) async fn from_file(
    app: &mut CommandContext<'_>,
    path: &Path,
    arguments: &RevokeCertificatesArgs,
) -> Result<(), Error> {
    let issuer = arguments.name.one.issuer.as_deref().map(parse::issuer).transpose()?;
    let options =
        RevocationListOptions { has_issuer: issuer.is_some(), serial_format: arguments.serial_format };
    let mut findings = Findings::default();
    let entries = parse_revocations(&Location::of(path), &files::read_list(path)?, options, &mut findings);
    app.note(&findings.notes.join("\n"));
    if entries.iter().any(|(_, target)| matches!(target, RevocationTarget::Device(_))) {
        app.warn(&[DEVICE_COLUMN.to_owned()]);
    }
    revoke(app, &entries, issuer, findings, &arguments.how).await
}

/// Revokes the certificates that a device has now, and leaves the device and its other credentials unchanged.
pub(in crate::commands) async fn of_device(
    app: &mut CommandContext<'_>,
    device: &DeviceName,
    arguments: &RevocationArgs,
) -> Result<(), Error> {
    let request = v1::DeviceName { tenant: app.tenant().await?.to_string(), name: device.to_string() };
    let shown = app.api()?.read(request, rpc!(DevicesClient::show)).await?;
    let entry = |certificate: &v1::Certificate| {
        let fingerprint = certificate.fingerprint[..].try_into();
        let fingerprint = fingerprint.map_err(|_| Error::IncompleteResponse("a valid fingerprint"))?;
        Ok((
            Location::of(Path::new(&certificate.id)),
            RevocationTarget::Fingerprint(Fingerprint(fingerprint)),
        ))
    };
    let present = shown.certificates.iter().filter(|certificate| certificate.state() != v1::State::Deleted);
    let entries = present.map(entry).collect::<Result<Vec<ListedTarget>, Error>>()?;
    if entries.is_empty() {
        let remedy = "`revoqctl device show` lists the device's credentials";
        return Err(Error::NotFound { what: "a certificate of device", value: device.to_string(), remedy });
    }
    revoke(app, &entries, None, Findings::default(), arguments).await
}

/// Checks the entries, and revokes them unless there are errors, including those already in `findings`.
async fn revoke(
    app: &mut CommandContext<'_>,
    entries: &[ListedTarget],
    issuer: Option<IssuerName>,
    mut findings: Findings,
    arguments: &RevocationArgs,
) -> Result<(), Error> {
    let RevocationArgs { reason, how } = arguments;
    let parts = split(entries, BULK_ENTRIES_MAX, |(_, target)| match target {
        RevocationTarget::Serial(Some(issuer), _) => issuer.len(),
        _ => 0,
    });
    let api = app.api()?.quiet();
    let template = v1::BulkRevokeRequest {
        tenant: app.tenant().await?.to_string(),
        issuers: issuer
            .into_iter()
            .map(|issuer| Issuer { name: issuer.text, certificate: issuer.certificate.into() })
            .collect(),
        reason: v1::RevocationReason::from(*reason).into(),
        comment: how.comment.clone(),
        ..Default::default()
    };
    let asks = !how.dry_run && !how.yes && is_interactive();
    // The replica checks a single request by itself.
    let (whole, total) = if parts.len() == 1 { (how.expect, None) } else { (None, how.expect) };
    let threshold = if parts.len() > 1 { threshold::read(&api).await? } else { None };
    let validate_only = !how.dry_run && !asks && threshold.or(total).is_none();
    let check = v1::BulkRevokeRequest { dry_run: true, validate_only, ..template.clone() };
    let mut parts: Vec<_> = parts.into_iter().map(|entries| Part { entries, expect: whole }).collect();
    let (mut result, counts) = send(&api, &parts, &check, &mut findings).await?;
    require_no_errors(&findings)?;
    if parts.len() > 1 {
        // These state the count of one request.
        result.warnings.retain(|warning| !warning.contains(REVOCATION_THRESHOLD.key));
    }
    match threshold::problem(threshold, total, result.credentials, result.unchanged) {
        Some(problem) if how.dry_run && total.is_none() => result.warnings.push(problem),
        Some(problem) => {
            return Err(tonic::Status::failed_precondition(format!("nothing changed: {problem}")).into());
        }
        None => {}
    }
    if asks {
        app.warn(&result.warnings);
        confirm_irreversible(app, result.summary().trim_end())?;
    }
    if !how.dry_run {
        if total.is_some() {
            parts.iter_mut().zip(counts).for_each(|(part, count)| part.expect = Some(count));
        }
        (result, _) = send(&api, &parts, &template, &mut Findings::default()).await?;
    }
    app.warn(&result.warnings);
    let fence = how.wait.or_for_denial(!how.dry_run).run(&api, result.revision.unwrap_or_default()).await;
    result.fence = fence.as_ref().ok().cloned().flatten();
    show(app, &result, &result.summary(), fence)
}

/// Also returns the number of credentials that each request changes.
async fn send(
    api: &ControlPlaneClient,
    parts: &[Part<'_>],
    template: &v1::BulkRevokeRequest,
    findings: &mut Findings,
) -> Result<(BulkRevocationResult, Vec<u64>), Error> {
    let call = |entries: &[ListedTarget]| {
        let expect =
            parts.iter().find(|part| std::ptr::eq(part.entries, entries)).and_then(|part| part.expect);
        // Safe to repeat, so it fails over like a read.
        api.read(request(template.clone(), entries), move |channel, request| async move {
            BulkClient::new(channel).revoke(expecting(expect, request)).await
        })
    };
    let entries: Vec<_> = parts.iter().map(|part| part.entries).collect();
    let mut result = BulkRevocationResult { dry_run: template.dry_run, ..Default::default() };
    let mut counts = Vec::new();
    for (part, response) in parts.iter().zip(send_all(&entries, template.dry_run, call).await?) {
        result.add(&response);
        counts.push(response.credentials);
        for v1::RejectedEntry { index, reason } in response.rejected {
            findings.reject(entry_at(part.entries, index)?.0.clone(), reason);
        }
    }
    Ok((result, counts))
}

/// Adds entries to a request. An issuer from the command line is already its first issuer.
fn request(mut request: v1::BulkRevokeRequest, part: &[ListedTarget]) -> v1::BulkRevokeRequest {
    let mut positions = HashMap::new();
    for (_, target) in part {
        let target = match target {
            RevocationTarget::Fingerprint(fingerprint) => Target::Fingerprint(fingerprint.0.to_vec().into()),
            RevocationTarget::Device(name) => Target::Device(name.to_string()),
            RevocationTarget::Serial(issuer, serial) => {
                let add = |name: &&String| {
                    request
                        .issuers
                        .push(Issuer { name: x509::without_label(name).to_owned(), ..Default::default() });
                    u32::try_from(request.issuers.len() - 1).expect("a request has few entries")
                };
                let issuer = issuer.as_ref().map_or(0, |name| *positions.entry(name).or_insert_with_key(add));
                Target::Serial(Serial { issuer, number: serial.as_bytes().to_vec().into() })
            }
        };
        request.entries.push(Entry { target: Some(target) });
    }
    request
}
