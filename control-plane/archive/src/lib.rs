//! The archive of the credential state: base backups, and segments with the row changes that follow them.
//!
//! An [`Archive`] is a directory or an S3 prefix. Its [`Catalog`] decides, without I/O or secrets, which files
//! a restore reads and which have expired. A [`ChangeReader`] decrypts segments and verifies their digest
//! chain. The crate's README describes the formats.

mod archive;
mod catalog;
mod changes;
mod cipher;
mod error;
mod names;
mod retention;
mod segment;
mod storage;
#[cfg(test)]
mod tests;

pub use archive::Archive;
pub use catalog::{Base, Catalog, Plan, Segment};
pub use changes::{ChainEnd, ChangeReader};
pub use cipher::{Decryptor, Encryptor, open_backup};
pub use error::Error;
pub use names::{ClusterId, History, SegmentName, base_name};
pub use retention::Retention;
pub use segment::{Record, SegmentHeader, SegmentReader, seal_segment};
pub use storage::{Download, Location, Upload};
