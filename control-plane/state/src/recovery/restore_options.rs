//! The rows for the options of a restore. The restoring replica writes them before its log begins, and the other
//! replicas receive them in a snapshot.

use revoq_credentials::Revision;
use revoq_rows::{ReadError, Reader, Write};

use super::keys;
use crate::read;

/// Whether the cluster is a copy that must not disturb the original.
pub fn is_drill(reader: &dyn Reader) -> Result<bool, ReadError> {
    Ok(reader.get(&keys::drill())?.is_some())
}

/// The write that makes a restored state a drill, or an ordinary cluster.
pub fn set_drill(is_drill: bool) -> Write {
    if is_drill { Write::Put(keys::drill(), Vec::new()) } else { Write::Delete(keys::drill()) }
}

/// The list for the operator, if the restore that began `epoch` dropped the later denials.
pub fn dropped_denials(reader: &dyn Reader, epoch: Revision) -> Result<Option<Vec<String>>, ReadError> {
    read::row(reader, &keys::dropped_denials(epoch))
}

/// The write that stores [`dropped_denials`].
pub fn set_dropped_denials(epoch: Revision, list: &[String]) -> Write {
    Write::Put(keys::dropped_denials(epoch), revoq_rows::encode(&list))
}
