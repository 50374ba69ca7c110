//! Reports which credentials have authenticated. One report is in flight at a time, and is kept until it is
//! committed, so the control plane sets the pace.

use std::time::Duration;

use revoq_proto::v1;
use tokio::sync::mpsc;
use tonic::Code;
use v1::broker_message::{Message, Usage};

use crate::access::AccessControl;
use crate::clock;

/// How long to gather uses for a report, and to wait after a failure.
const INTERVAL: Duration = Duration::from_secs(1);
/// The size of a report. A suspension may wait for one to be applied.
const REPORT_MAX: usize = 256;
/// The size of a report on the watch stream. Replicas of release 0.3.0 commit this many per second.
pub(super) const STREAMED_MAX: usize = 1_000;

/// Sends reports until the watch stream's queue `out` is closed. Cancelling this loses nothing.
pub(super) async fn report(access: &AccessControl, out: mpsc::Sender<v1::BrokerMessage>) {
    loop {
        access.usage.until_pending().await;
        tokio::time::sleep(INTERVAL).await;
        if commit_pending(access).await == Err(Code::Unimplemented) {
            let Ok(slot) = out.reserve().await else { return };
            if let Some(report) = access.usage.take(STREAMED_MAX) {
                slot.send(v1::BrokerMessage { message: Some(streamed(report.encode())) });
                report.confirm();
            }
        }
    }
}

async fn commit_pending(access: &AccessControl) -> Result<(), Code> {
    while let Some(report) = access.usage.take(REPORT_MAX) {
        let request = v1::RecordUsageRequest { fingerprints: report.encode() };
        access.lookups.record_usage(&request).await?;
        report.confirm();
        if request.fingerprints.len() < REPORT_MAX {
            break;
        }
    }
    Ok(())
}

/// A report for the watch stream, which the replica does not acknowledge.
pub(super) fn streamed(fingerprints: Vec<bytes::Bytes>) -> Message {
    Message::Usage(Usage { fingerprints, time_ms: clock::now().wall })
}
