//! Taking backups, and bootstrapping a cluster from one.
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
//! A [restored](restore) cluster has the same authorities and keys, so all certificates stay valid. The
//! restored cluster's logs start far above the indexes in the backup, and thus above anything that a broker
//! node has seen of the lost cluster. No device can connect until `AdminOperations::replay` has repeated the
//! changes made after the backup.

mod restore;
mod seal;
mod take;

pub use crate::state::AWAITS_REPLAY;
pub use restore::restore;
pub use take::{BackupContents, BackupStream, take};

/// A chunk is closed as soon as it exceeds this size, in bytes.
const CHUNK_BYTES: usize = 256 * 1024;

/// A key and its value.
type BackupRow = (minicbor::bytes::ByteVec, minicbor::bytes::ByteVec);
