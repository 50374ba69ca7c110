//! Selects the uses of credentials that need a command.

use revoq_credentials::{DeviceCredential, Fingerprint, Millis, State};
use revoq_rows::{ReadError, Reader};

use crate::limits::LAST_USED_RESOLUTION_MS;
use crate::revocation;

/// The credentials of a usage report that need further work.
#[derive(Debug, Default)]
pub struct UnrecordedUses {
    /// Those whose rows the use changes.
    pub changed: Vec<Fingerprint>,
    /// Those that have no row.
    pub unknown: Vec<Fingerprint>,
}

/// Classifies the credentials that were used at `time`.
pub fn unrecorded_uses(
    reader: &dyn Reader,
    used: &[Fingerprint],
    time: Millis,
) -> Result<UnrecordedUses, ReadError> {
    let mut uses = UnrecordedUses::default();
    for fingerprint in used {
        match revocation::query::credential_by_fingerprint(reader, fingerprint)? {
            Some(row) if changes_on_use(&row, time) => uses.changed.push(*fingerprint),
            Some(_) => {}
            None => uses.unknown.push(*fingerprint),
        }
    }
    Ok(uses)
}

/// Whether a use requires a write. `apply` depends on the result.
pub(crate) fn changes_on_use(credential: &DeviceCredential, time: Millis) -> bool {
    let is_recent = credential.last_used().is_some_and(|last| time < last.plus(LAST_USED_RESOLUTION_MS));
    credential.status().state != State::Deleted && (credential.status().used().is_some() || !is_recent)
}
