//! Streaming the segments that continue a scheduled backup.
//!
//! The caller presents the start of that backup, and receives segments only while the secret and the keys in it
//! are current. One secret therefore opens a backup and all its segments, and a key leaves the cluster only in a
//! backup, which the audit log records.

use std::sync::Arc;

use revoq_archive::{History, open_backup, seal_segment};
use revoq_consensus::JournalPage;
use revoq_pki::Keyring;
use revoq_proto::secret::Secret;
use revoq_proto::v1::{SegmentPart, TakeSegmentsRequest};
use revoq_state::query;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use zeroize::Zeroizing;

use super::history;
use super::pages::{SEGMENT_BYTES, segment_header};
use crate::error::Error;
use crate::state::{CredentialState, DRILL};

/// The maximum number of parts queued for the network.
const QUEUED_PARTS_MAX: usize = 4;

const FOREIGN: &str = "the directory has segments from another cluster: write to another directory";
/// A new backup would not help: a restore would apply the other history's segments to it.
const DIVERGED: &str = "the directory has changes that this cluster never had, as after a rollback of the \
                        replicas' disks: restore from it, or write to another directory";
const RECOVERED: &str = "the cluster was restored or recovered since the last run";
const OTHER_SECRET: &str = "the newest backup does not open with the current `secret`";
const OTHER_KEY: &str = "the key-encryption key has changed since the newest backup";
const COMPACTED: &str = "the replica's journal no longer has all changes since the last run (if this recurs, run \
                         more often or raise `limits.journal_bytes`)";

/// Streams segments up to at least the revision that this replica has applied, as fast as the caller consumes
/// them.
pub fn take_segments(
    state: Arc<CredentialState>,
    key: Arc<Keyring>,
    secret: Secret,
    request: TakeSegmentsRequest,
) -> ReceiverStream<Result<SegmentPart, Status>> {
    let (parts, receiver) = mpsc::channel(QUEUED_PARTS_MAX);
    tokio::task::spawn_blocking(move || {
        let sender = SegmentSender { state, key, secret, parts };
        let Some(end) = sender.run(&request).transpose() else { return };
        let end = end.map(|gap| SegmentPart { gap: gap.to_owned(), ..SegmentPart::default() });
        // Sending fails too if the error was that the caller disconnected.
        let _ = sender.parts.blocking_send(end.map_err(Status::from));
    });
    ReceiverStream::new(receiver)
}

struct SegmentSender {
    state: Arc<CredentialState>,
    key: Arc<Keyring>,
    secret: Secret,
    parts: mpsc::Sender<Result<SegmentPart, Status>>,
}

impl SegmentSender {
    /// Returns the reason if the caller needs a new backup.
    fn run(&self, request: &TakeSegmentsRequest) -> Result<Option<&'static str>, Error> {
        let reader = self.state.stale_read()?;
        if self.state.is_drill() {
            return Err(Error::Precondition(DRILL.to_owned()));
        }
        let history = history(&reader, &self.key)?;
        let target = reader.applied();
        if request.cluster.is_some_and(|cluster| cluster != history.cluster.0) {
            return Err(Error::Precondition(FOREIGN.to_owned()));
        }
        if request.after > target && !request.digest.is_empty() {
            return Err(Error::Precondition(DIVERGED.to_owned()));
        }
        if !(history.epoch..=target).contains(&request.after) {
            // A restore may still be abandoned while the cluster is closed, so it must not displace a backup.
            return Ok(query::restored(&reader)?.is_none().then_some(RECOVERED));
        }
        drop(reader);
        let Some(keyring) = self.keyring_in(&request.backup_start) else { return Ok(Some(OTHER_SECRET)) };
        let mut after = request.after;
        let mut digest = request.digest.to_vec();
        loop {
            let page = match self.state.group.journal(after, SEGMENT_BYTES) {
                Err(revoq_consensus::Error::Compacted { .. }) => return Ok(Some(COMPACTED)),
                page => page?,
            };
            if !digest.is_empty() && digest != page.before {
                return Err(Error::Precondition(DIVERGED.to_owned()));
            }
            // Checked after the page was read: keys that are still current were current throughout it.
            if !self.is_current(&keyring)? {
                return Ok(Some(OTHER_KEY));
            }
            if digest.is_empty() || !page.entries.is_empty() {
                after = self.send(history, after, &page, &keyring)?;
                digest = page.after.to_vec();
            }
            if after >= target {
                return Ok(None);
            }
        }
    }

    fn keyring_in(&self, backup_start: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        let (_, mut chunks) = open_backup(std::slice::from_ref(&self.secret), backup_start).ok()?;
        chunks.next_chunk().ok()?.map(Zeroizing::new)
    }

    fn is_current(&self, keyring: &[u8]) -> Result<bool, Error> {
        let current = self.key.export(query::sealing_keys(&self.state.stale_read()?)?)?;
        Ok(aws_lc_rs::constant_time::verify_slices_are_equal(&current, keyring).is_ok())
    }

    /// Sends one segment, and returns its last revision.
    fn send(&self, history: History, after: u64, page: &JournalPage, keyring: &[u8]) -> Result<u64, Error> {
        let header = segment_header(history, after, page, self.state.clock.now())?;
        let mut parts = seal_segment(&self.secret, &header, keyring, &page.entries)?.peekable();
        while let Some(data) = parts.next() {
            let part =
                SegmentPart { data: data?.into(), is_last: parts.peek().is_none(), gap: String::new() };
            let sent = self.parts.blocking_send(Ok(part));
            sent.map_err(|_| Error::Unavailable("the caller has cancelled the backup".to_owned()))?;
        }
        Ok(header.name.last)
    }
}
