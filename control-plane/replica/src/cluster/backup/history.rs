//! The identity of a cluster in its archive.

use revoq_archive::{ClusterId, History};
use revoq_pki::Keyring;
use revoq_rows::{ReadError, Reader};
use revoq_state::recovery::epoch;

/// Derives the id from the hash keys, which outlast restores and every rotation of keys and authorities.
pub fn cluster_id(keyring: &Keyring) -> ClusterId {
    let hash = keyring.keyed_hash(b"revoq: archive", b"cluster id");
    ClusterId(u64::from_be_bytes(*hash.first_chunk().expect("the hash has 32 bytes")))
}

/// Returns the cluster and the epoch of a state.
pub fn history(reader: &dyn Reader, keyring: &Keyring) -> Result<History, ReadError> {
    let (epoch, kept) = epoch::current(reader)?.map_or((0, 0), |epoch| (epoch.first.0, epoch.kept.0));
    Ok(History { cluster: cluster_id(keyring), epoch, kept })
}
