//! Taking backups, and recovering a cluster from a backup or an archive.
//!
//! A backup file consists of a line of text ([`Summary`](revoq_proto::backup::Summary)), a salt, and
//! sealed chunks, which can be decrypted only with the replicas' secret:
//!
//! 1. the [keyring](revoq_pki::Keyring);
//! 2. the rows of the credential state at one revision, in one or more chunks;
//! 3. in version 2, an empty chunk followed by the rows of the message log at one index.
//!
//! Both directions stream the file, and hold only a few chunks in memory.
//!
//! A [restored](restore()) cluster has the same authorities and keys, so all certificates stay valid. The
//! restored cluster's logs start far above the indexes in the backup, and thus above anything that a broker
//! node has seen of the lost cluster. No device can connect until an operator opens the cluster.

mod archived_audit;
mod base;
mod catch_up;
mod history;
pub(crate) mod pages;
mod progress;
mod rebuild;
mod restore;
mod scratch;
mod segments;
mod source;
mod take;
mod verify;

pub use crate::state::AWAITS_REPLAY;
pub(super) use catch_up::catch_up;
pub use history::{cluster_id, history};
pub use rebuild::{RebuiltState, RestorePoint, rebuild};
pub(super) use restore::mark_recent_certificates;
pub use restore::restore;
pub use segments::take_segments;
pub use source::RestoreSource;
pub(crate) use source::revisions;
pub use take::{BackupContents, BackupStream, take};
pub use verify::{Verification, verify};

/// A chunk is closed as soon as it exceeds this size, in bytes.
const CHUNK_BYTES: usize = 256 * 1024;

/// A key and its value.
type BackupRow = (minicbor::bytes::ByteVec, minicbor::bytes::ByteVec);
