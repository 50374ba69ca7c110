//! Selects the uses of credentials that need a command.

use revoq_credentials::{DeviceCredential, Fingerprint, Millis, State};
use revoq_rows::{ReadError, Reader};

use crate::limits::LAST_USED_RESOLUTION_MS;
use crate::revocation;

/// The credentials among `used` whose rows a use at `time` would change.
pub fn unrecorded_uses(
    reader: &dyn Reader,
    used: &[Fingerprint],
    time: Millis,
) -> Result<Vec<Fingerprint>, ReadError> {
    let mut unrecorded = Vec::new();
    for fingerprint in used {
        if revocation::query::credential_by_fingerprint(reader, fingerprint)?
            .is_some_and(|row| changes_on_use(&row, time))
        {
            unrecorded.push(*fingerprint);
        }
    }
    Ok(unrecorded)
}

/// Whether a use requires a write. `apply` depends on the result.
pub(crate) fn changes_on_use(credential: &DeviceCredential, time: Millis) -> bool {
    let is_recent = credential.last_used().is_some_and(|last| time < last.plus(LAST_USED_RESOLUTION_MS));
    credential.status().state != State::Deleted && (credential.status().used().is_some() || !is_recent)
}
