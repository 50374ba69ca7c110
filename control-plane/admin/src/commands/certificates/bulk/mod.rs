//! Bulk changes. The control plane checks every entry first. The same requests are then sent again to make
//! the change, and one fence covers them all.
pub(crate) mod approve;
pub(crate) mod import;
pub(crate) mod revoke;

use futures_util::{StreamExt as _, stream};
use serde::Serialize;
use tonic::Code;

use crate::app::CommandContext;
use crate::bulk_list::Findings;
use crate::error::Error;
use crate::fence::{require_effective, rows_of_batches};
use crate::progress::ProgressIndicator;
use crate::view::Fence;

/// Requests are prepared while another commits. A replica commits one batch at a time, whatever their number.
const IN_FLIGHT_MAX: usize = 3;
/// The size at which a request is full, well below the limit of a gRPC message.
const REQUEST_BYTES: usize = 1024 * 1024;

/// Splits entries into requests.
fn split<T>(entries: &[T], entries_max: usize, size: impl Fn(&T) -> usize) -> Vec<&[T]> {
    let mut count = 0;
    let mut bytes = 0;
    let is_last = |entry: &T| {
        count += 1;
        bytes += size(entry);
        let is_full = count == entries_max || bytes >= REQUEST_BYTES;
        if is_full {
            count = 0;
            bytes = 0;
        }
        is_full
    };
    entries.split_inclusive(is_last).collect()
}

/// Sends a request for each part behind a progress bar, and returns the responses in order.
async fn send_all<'a, T, R, F: Future<Output = Result<R, Error>>>(
    parts: &[&'a [T]],
    dry_run: bool,
    send: impl Fn(&'a [T]) -> F,
) -> Result<Vec<R>, Error> {
    let total: usize = parts.iter().map(|part| part.len()).sum();
    let progress = ProgressIndicator::bar(total as u64, if dry_run { "checking" } else { "committing" });
    let mut pending = stream::iter(parts.iter().copied()).map(send).buffered(IN_FLIGHT_MAX);
    let mut responses = Vec::new();
    let mut done = 0;
    for part in parts {
        let Some(response) = pending.next().await else { break };
        let interrupted = |error| {
            if dry_run { error } else { Error::BulkInterrupted { done, total, source: Box::new(error) } }
        };
        match response {
            // The replica has refused the whole change.
            Err(Error::Status(status))
                if parts.len() == 1
                    && matches!(status.code(), Code::FailedPrecondition | Code::PermissionDenied) =>
            {
                return Err(Error::Status(status));
            }
            response => responses.push(response.map_err(interrupted)?),
        }
        done += part.len();
        progress.set(done as u64);
    }
    Ok(responses)
}

/// The entry that a response refers to.
fn entry_at<T>(part: &[T], index: u32) -> Result<&T, Error> {
    part.get(index as usize).ok_or(Error::IncompleteResponse("a valid entry index"))
}

fn require_no_errors(findings: &Findings) -> Result<(), Error> {
    if findings.errors.is_empty() { Ok(()) } else { Err(Error::BulkInput(findings.to_string())) }
}

/// Prints a result. The change is committed even if waiting for its fence failed, so that error comes last.
fn show(
    app: &mut CommandContext<'_>,
    result: &impl Serialize,
    summary: &str,
    fence: Result<Option<Fence>, Error>,
) -> Result<(), Error> {
    let nodes: String = fence.iter().flatten().map(rows_of_batches).collect();
    app.output.document_or_text(result, || format!("{summary}{nodes}"))?;
    require_effective(fence?.as_ref())
}
