//! `revoqctl certificate import`: registers many certificates.
use std::collections::HashMap;
use std::path::PathBuf;

use clap::Args;
use revoq_credentials::limits::CERTIFICATES_PER_DEVICE_MAX;
use revoq_proto::v1;
use revoq_proto::v1::bulk_client::BulkClient;
use revoq_proto::v1::import_certificates_request::Entry;

use super::{entry_at, require_no_errors, send_all, show, split};
use crate::api::{ControlPlaneClient, rpc};
use crate::app::CommandContext;
use crate::bulk_list::{Findings, ListedCertificate, Location, read_certificates};
use crate::commands::authorities::registration::{DeviceTemplateArgs, RegistrationMode};
use crate::error::Error;
use crate::fence::WaitArgs;
use crate::view::{CertificatesImported, plural};

/// Few enough that a replica verifies their signatures well within the timeout.
const ENTRIES_PER_REQUEST: usize = 240;

/// The arguments of `certificate import`.
#[derive(Debug, Args)]
pub struct ImportCertificatesArgs {
    /// A PEM bundle, a directory of PEM or DER files, or a CSV file with certificate and device columns; - for
    /// standard input
    pub path: PathBuf,
    /// Templates that replace the first-use rule of each certificate's authority.
    #[command(flatten)]
    pub naming: DeviceTemplateArgs,
    /// Also import CA:TRUE certificates, such as self-signed ones, unless they issued others in the input
    #[arg(long)]
    pub allow_ca: bool,
    /// List the entries that cannot be imported, such as expired certificates, and import the others
    #[arg(long)]
    pub skip_rejected: bool,
    /// Check and count the certificates, but change nothing
    #[arg(long, conflicts_with = "wait")]
    pub dry_run: bool,
    /// Whether to wait for the fence.
    #[command(flatten)]
    pub wait: WaitArgs,
}

pub(in crate::commands) async fn run(
    app: &mut CommandContext<'_>,
    arguments: ImportCertificatesArgs,
) -> Result<(), Error> {
    let ImportCertificatesArgs { path, naming, allow_ca, skip_rejected, dry_run, wait } = arguments;
    let mut findings = Findings::default();
    let listed = read_certificates(&path, allow_ca, &mut findings)?;
    app.note(&findings.notes.join("\n"));
    if listed.is_empty() && findings.errors.is_empty() {
        findings.reject(Location::of(&path), "found no device certificates");
    }
    let naming =
        RegistrationMode::OnFirstUse.rule(naming, None)?.filter(|rule| *rule != v1::FirstUse::default());
    let importer =
        CertificateImporter { api: app.api()?.quiet(), tenant: app.tenant().await?.to_string(), naming };
    let (accepted, mut result) = importer.check(app, &listed, &mut findings).await?;
    if skip_rejected && !accepted.is_empty() {
        for (location, reason) in findings.errors.drain(..) {
            app.note(&format!("Skipped {location}: {reason}"));
        }
    }
    require_no_errors(&findings)?;
    if !dry_run {
        result = CertificatesImported::default();
        importer.send(&requests(&accepted), false).await?.iter().for_each(|response| result.add(response));
    }
    let fence = wait.run(&importer.api, result.revision.unwrap_or_default()).await;
    result.fence = fence.as_ref().ok().cloned().flatten();
    show(app, &result, &result.summary(), fence)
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
    ) -> Result<(Vec<&'a ListedCertificate>, CertificatesImported), Error> {
        let listed: Vec<_> = listed.iter().collect();
        let parts = requests(&listed);
        let mut result = CertificatesImported { dry_run: true, ..Default::default() };
        let (mut accepted, mut devices) = (Vec::new(), HashMap::new());
        for (part, mut response) in parts.iter().zip(self.send(&parts, true).await?) {
            // Each request is checked alone, but a device's certificates may span several.
            response.imported.retain(|new| {
                let count = devices.entry(new.device.clone()).or_insert(new.certificates_before);
                *count += 1;
                if *count > CERTIFICATES_PER_DEVICE_MAX {
                    let reason = format!("device {} would have over {CERTIFICATES_PER_DEVICE_MAX} certificates: check --device-name", new.device);
                    response.rejected.push(v1::RejectedEntry { index: new.index, reason });
                }
                *count <= CERTIFICATES_PER_DEVICE_MAX
            });
            for v1::RejectedEntry { index, reason } in &response.rejected {
                findings.reject(entry_at(part, *index)?.location.clone(), reason);
            }
            let is_accepted = |index| response.rejected.iter().all(|rejected| rejected.index != index);
            accepted.extend((0..).zip(*part).filter(|(index, _)| is_accepted(*index)).map(|(_, one)| *one));
            result.add(&response);
        }
        if let Some(name) = devices.keys().min() {
            app.note(&format!(
                "The new certificates belong to {}, such as {name}.",
                plural(devices.len() as u64, "device")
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
            device: one.device.as_ref().map(ToString::to_string).unwrap_or_default(),
        };
        send_all(parts, dry_run, |part| {
            let (tenant, naming, entries) =
                (self.tenant.clone(), self.naming.clone(), part.iter().map(entry).collect());
            // Safe to repeat, so it fails over like a read.
            self.api.read(
                v1::ImportCertificatesRequest { tenant, entries, naming, dry_run },
                rpc!(BulkClient::import),
            )
        })
        .await
    }
}
