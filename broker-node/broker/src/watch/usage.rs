//! Reports which credentials have authenticated. One report is in flight at a time, and is kept until it is
//! committed, so the control plane sets the pace.

use std::time::Duration;

use futures_util::future::join_all;
use revoq_credentials::UnregisteredCertificate;
use revoq_proto::v1;
use tonic::Code;
use v1::broker_message::{Message, Usage};

use crate::access::{AccessControl, UsageReport};
use crate::clock;

/// How long to gather uses for a report, and to wait after a failure.
const INTERVAL: Duration = Duration::from_secs(1);
/// The size of a report. A suspension may wait for one to be applied.
const REPORT_MAX: usize = 256;
/// The size of a report on the watch stream, which an exiting node sends.
pub(super) const STREAMED_MAX: usize = 1_000;

/// Sends reports. Cancelling this loses nothing.
pub(super) async fn report(access: &AccessControl) -> ! {
    loop {
        access.usage.until_pending().await;
        tokio::time::sleep(INTERVAL).await;
        // A report that fails stays pending.
        let _ = commit_pending(access).await;
    }
}

async fn commit_pending(access: &AccessControl) -> Result<(), Code> {
    // These become pending again only at the end, so that they do not hold up the others.
    let mut failed = Vec::new();
    while let Some(mut report) = access.usage.take(REPORT_MAX) {
        let request = v1::RecordUsageRequest { fingerprints: report.encode() };
        let unknown = access.lookups.record_usage(&request).await?;
        report.retain_issued(|fingerprint| unknown.iter().any(|other| *other == fingerprint.0[..]));
        if report.issued().next().is_none() || register(access, &report).await {
            report.confirm();
        } else {
            failed.push(report);
        }
        if request.fingerprints.len() < REPORT_MAX {
            break;
        }
    }
    Ok(())
}

/// Registers the issued certificates that the control plane does not know, and then reports their use. Returns `false`
/// if a request failed.
async fn register(access: &AccessControl, report: &UsageReport<'_>) -> bool {
    let each = report.issued().map(|(fingerprint, issued)| async move {
        let certificate = UnregisteredCertificate { leaf: issued.der.to_vec(), intermediates: Vec::new() };
        access
            .lookups
            .register_on_first_use(fingerprint, Ok((&issued.tenant, &certificate)), clock::now().boot)
            .await
    });
    join_all(each).await.iter().all(Result::is_ok)
        && access
            .lookups
            .record_usage(&v1::RecordUsageRequest { fingerprints: report.encode() })
            .await
            .is_ok()
}

/// A report for the watch stream, which the replica does not acknowledge.
pub(super) fn streamed(fingerprints: Vec<bytes::Bytes>) -> Message {
    Message::Usage(Usage { fingerprints, time_ms: clock::now().wall })
}
