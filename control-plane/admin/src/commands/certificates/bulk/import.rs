//! `revoqctl certificate import`: registers many certificates.
use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use revoq_credentials::limits::CERTIFICATES_PER_DEVICE_MAX;
use revoq_credentials::x509;
use revoq_proto::v1;
use revoq_proto::v1::bulk_client::BulkClient;
use revoq_proto::v1::import_certificates_request::Entry;
use revoq_proto::v1::import_certificates_response::Imported;
use serde::Serialize;

use super::{entry_at, require_no_errors, send_all, show, split};
use crate::api::{ControlPlaneClient, rpc};
use crate::app::CommandContext;
use crate::bulk_list::{CertificateListOptions, Findings, ListedCertificate, Location, read_certificates};
use crate::commands::authorities::registration::{DeviceTemplateArgs, RegistrationMode};
use crate::error::Error;
use crate::fence::WaitArgs;
use crate::files;
use crate::source_status::SourceStatus;
use crate::view::{CertificatesImported, plural, shared_name};

/// Few enough that a replica verifies their signatures well within the timeout.
const ENTRIES_PER_REQUEST: usize = 240;

/// The arguments of `certificate import`.
#[derive(Debug, Args)]
pub struct ImportCertificatesArgs {
    /// A PEM or PKCS#7 bundle, JSON from AWS, a Microchip manifest, a directory of such files, or a CSV file with
    /// certificate, device and status columns; - for standard input
    pub path: PathBuf,
    /// Templates that replace the first-use rule of each certificate's authority.
    #[command(flatten)]
    pub naming: DeviceTemplateArgs,
    /// Also import CA:TRUE certificates, such as self-signed ones, unless they issued others in the input
    #[arg(long)]
    pub allow_ca: bool,
    /// Verify each entry of a Microchip manifest with one of the certificates in this file
    #[arg(long, value_name = "FILE")]
    pub manifest_signer: Option<PathBuf>,
    /// List the entries that cannot be imported, such as expired certificates, and import the others
    #[arg(long)]
    pub skip_rejected: bool,
    /// Check and count the certificates, but change nothing
    #[arg(long, conflicts_with_all = crate::fence::WAITING)]
    pub dry_run: bool,
    /// Whether to wait for the fence.
    #[command(flatten)]
    pub wait: WaitArgs,
}

pub(in crate::commands) async fn run(
    app: &mut CommandContext<'_>,
    arguments: ImportCertificatesArgs,
) -> Result<(), Error> {
    let ImportCertificatesArgs { path, naming, allow_ca, manifest_signer, skip_rejected, dry_run, wait } =
        arguments;
    let mut findings = Findings::default();
    let signers = manifest_signer.as_deref().map(files::read_certificates).transpose()?.unwrap_or_default();
    let options = CertificateListOptions { allows_ca: allow_ca, manifest_signers: &signers };
    let listed = read_certificates(&path, options, &mut findings)?;
    app.note(&findings.notes.join("\n"));
    if listed.is_empty() && findings.errors.is_empty() {
        findings.reject(Location::of(&path), "found no device certificates");
    }
    let naming =
        RegistrationMode::OnFirstUse.rule(naming, None)?.filter(|rule| *rule != v1::FirstUse::default());
    let importer =
        CertificateImporter { api: app.api()?.quiet(), tenant: app.tenant().await?.to_string(), naming };
    let (accepted, mut result) = importer.check(app, &listed, &mut findings).await?;
    if skip_rejected && !accepted.is_empty() && !findings.may_hide_denial {
        for (location, reason) in findings.errors.drain(..) {
            app.note(&format!("Skipped {location}: {reason}"));
        }
    }
    require_no_errors(&findings)?;
    if !dry_run {
        let parts = requests(&accepted);
        result = ImportResult::default();
        for (part, response) in parts.iter().zip(importer.send(&parts, false).await?) {
            result.add(part, &response)?;
        }
    }
    let fence = wait.run(&importer.api, result.counts.revision.unwrap_or_default()).await;
    result.counts.fence = fence.as_ref().ok().cloned().flatten();
    show(app, &result, &result.summary(), fence)
}

/// The counts of an import, with those of the new certificates that the source denies.
#[derive(Default, Serialize)]
struct ImportResult {
    #[serde(flatten)]
    counts: CertificatesImported,
    suspended: u64,
    revoked: u64,
}

impl ImportResult {
    fn add(
        &mut self,
        part: &[&ListedCertificate],
        response: &v1::ImportCertificatesResponse,
    ) -> Result<(), Error> {
        self.counts.add(response);
        for new in &response.imported {
            let status = entry_at(part, new.index)?.status;
            self.suspended += u64::from(status == SourceStatus::Suspended);
            self.revoked += u64::from(status == SourceStatus::Revoked);
        }
        Ok(())
    }

    fn summary(&self) -> String {
        let ImportResult { counts, suspended, revoked } = self;
        match suspended + revoked {
            0 => counts.summary(),
            _ => format!(
                "{}of those, {suspended} suspended and {revoked} revoked, as in the source\n",
                counts.summary()
            ),
        }
    }
}

/// The new certificates of each device. Each request is checked alone, but a device's certificates may span several.
#[derive(Default)]
struct ImportedDevices<'a>(BTreeMap<String, ImportedDevice<'a>>);

struct ImportedDevice<'a> {
    certificates: u32,
    /// The first certificate, in DER.
    first: &'a [u8],
}

impl<'a> ImportedDevices<'a> {
    /// Counts a certificate, or returns why it is rejected.
    fn add(&mut self, new: &Imported, der: &'a [u8]) -> Result<(), String> {
        let first = ImportedDevice { certificates: new.certificates_before, first: der };
        let device = self.0.entry(new.device.clone()).or_insert(first);
        // The replica compares a certificate with those that are stored.
        let needs_check = new.is_only_key && new.certificates_before == 0 && device.first != der;
        if needs_check && x509::key_id(device.first) != x509::key_id(der) {
            return Err(shared_name(&new.device));
        }
        device.certificates += 1;
        if device.certificates > CERTIFICATES_PER_DEVICE_MAX {
            let name = &new.device;
            return Err(format!(
                "device {name} would have over {CERTIFICATES_PER_DEVICE_MAX} certificates: check --device-name"
            ));
        }
        Ok(())
    }
}

fn requests<'a, 'b>(listed: &'a [&'b ListedCertificate]) -> Vec<&'a [&'b ListedCertificate]> {
    split(listed, ENTRIES_PER_REQUEST, |one| {
        one.der.len() + one.intermediates.iter().map(Vec::len).sum::<usize>()
    })
}

struct CertificateImporter {
    api: ControlPlaneClient,
    tenant: String,
    naming: Option<v1::FirstUse>,
}

impl CertificateImporter {
    /// Performs the dry run. Returns the acceptable certificates and their counts.
    async fn check<'a>(
        &self,
        app: &mut CommandContext<'_>,
        listed: &'a [ListedCertificate],
        findings: &mut Findings,
    ) -> Result<(Vec<&'a ListedCertificate>, ImportResult), Error> {
        let listed: Vec<_> = listed.iter().collect();
        let parts = requests(&listed);
        let counts = CertificatesImported { dry_run: true, ..Default::default() };
        let mut result = ImportResult { counts, ..ImportResult::default() };
        let mut accepted = Vec::new();
        let mut devices = ImportedDevices::default();
        for (part, mut response) in parts.iter().zip(self.send(&parts, true).await?) {
            for new in std::mem::take(&mut response.imported) {
                let one = *entry_at(part, new.index)?;
                match devices.add(&new, &one.der) {
                    Ok(()) => response.imported.push(new),
                    Err(reason) => response.rejected.push(v1::RejectedEntry { index: new.index, reason }),
                }
            }
            for v1::RejectedEntry { index, reason } in &response.rejected {
                findings.reject(entry_at(part, *index)?.location.clone(), reason);
            }
            let is_accepted = |index| response.rejected.iter().all(|rejected| rejected.index != index);
            accepted.extend((0..).zip(*part).filter(|(index, _)| is_accepted(*index)).map(|(_, one)| *one));
            result.add(part, &response)?;
        }
        if let Some(name) = devices.0.keys().next() {
            app.note(&format!(
                "The new certificates belong to {}, such as {name}.",
                plural(devices.0.len() as u64, "device")
            ));
        }
        Ok((accepted, result))
    }

    async fn send(
        &self,
        parts: &[&[&ListedCertificate]],
        dry_run: bool,
    ) -> Result<Vec<v1::ImportCertificatesResponse>, Error> {
        let entry = |one: &&ListedCertificate| Entry {
            certificate: one.der.clone().into(),
            intermediates: one.intermediates.iter().map(|der| der.clone().into()).collect(),
            device: one.device.as_ref().map_or_default(ToString::to_string),
            state: i32::from(match one.status {
                SourceStatus::Accepted => v1::State::Unspecified,
                SourceStatus::Suspended => v1::State::Suspended,
                SourceStatus::Revoked => v1::State::Revoked,
            }),
        };
        if parts.iter().copied().flatten().any(|one| one.status != SourceStatus::Accepted) {
            self.api.check_version().await?;
        }
        // The call is safe to repeat, so it fails over like a read.
        send_all(parts, dry_run, |part| async move {
            let entries = part.iter().map(entry).collect();
            let request = v1::ImportCertificatesRequest {
                tenant: self.tenant.clone(),
                entries,
                naming: self.naming.clone(),
                dry_run,
            };
            self.api.read(request, rpc!(BulkClient::import)).await
        })
        .await
    }
}
