//! The compact form of a denial in a view.

use super::packed_set::PackedEntry;
use crate::event::Denial;
use crate::ids::Millis;
use crate::state::{RevocationReason, State};

/// The state, reason and expiry time of a [`Denial`], without padding.
pub(crate) type PackedDenial = (State, Option<RevocationReason>, [u8; 8]);

impl From<Denial> for PackedEntry<PackedDenial> {
    fn from(Denial { fingerprint, state, reason, not_after }: Denial) -> Self {
        PackedEntry { fingerprint, value: (state, reason, not_after.0.to_ne_bytes()) }
    }
}

impl From<PackedEntry<PackedDenial>> for Denial {
    fn from(PackedEntry { fingerprint, value: (state, reason, end) }: PackedEntry<PackedDenial>) -> Denial {
        Denial { fingerprint, state, reason, not_after: Millis(u64::from_ne_bytes(end)) }
    }
}
