//! Models a credential's state as a register, with these transitions:
//!
//! ```text
//!     inactive ──first authentication──▶ active ──suspend──▶ suspended ──reactivate──▶ (the state before)
//!         └──────────── suspend ─────────────────▶ ┘
//!     inactive, active, suspended ── revoke ──▶ revoked            any ── delete ──▶ gone
//! ```
//!
//! Written from the diagram, independently of the code under test.

use super::record::{CredentialState, StateChange};

/// The register's value. It holds more than a reader sees, because reactivation restores the earlier state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CredentialRegister {
    /// Never used.
    Inactive,
    /// In use.
    Active,
    /// Suspended before its first use was known.
    SuspendedUnused,
    /// Suspended after its first use.
    SuspendedUsed,
    /// Rejected permanently.
    Revoked,
    /// Deleted.
    Gone,
}

impl CredentialRegister {
    /// All values.
    pub const ALL: [CredentialRegister; 6] = [
        CredentialRegister::Inactive,
        CredentialRegister::Active,
        CredentialRegister::SuspendedUnused,
        CredentialRegister::SuspendedUsed,
        CredentialRegister::Revoked,
        CredentialRegister::Gone,
    ];

    /// The state that a reader sees.
    #[must_use]
    pub fn state(self) -> CredentialState {
        match self {
            CredentialRegister::Inactive => CredentialState::Inactive,
            CredentialRegister::Active => CredentialState::Active,
            CredentialRegister::SuspendedUnused | CredentialRegister::SuspendedUsed => {
                CredentialState::Suspended
            }
            CredentialRegister::Revoked => CredentialState::Revoked,
            CredentialRegister::Gone => CredentialState::Gone,
        }
    }

    /// Returns the value after a change, or `None` if the state does not allow it.
    #[must_use]
    pub fn after(self, change: StateChange) -> Option<CredentialRegister> {
        match (change, self) {
            (StateChange::Suspend, CredentialRegister::Inactive) => Some(CredentialRegister::SuspendedUnused),
            (StateChange::Suspend, CredentialRegister::Active) => Some(CredentialRegister::SuspendedUsed),
            (StateChange::Reactivate, CredentialRegister::SuspendedUnused) => {
                Some(CredentialRegister::Inactive)
            }
            (StateChange::Reactivate, CredentialRegister::SuspendedUsed) => Some(CredentialRegister::Active),
            (StateChange::Suspend | StateChange::Reactivate, _) => None,
            (StateChange::Revoke, CredentialRegister::Revoked | CredentialRegister::Gone) => None,
            (StateChange::Revoke, _) => Some(CredentialRegister::Revoked),
            (StateChange::Delete, CredentialRegister::Gone) => None,
            (StateChange::Delete, _) => Some(CredentialRegister::Gone),
        }
    }

    /// Returns the value after the first use is reported, or `None` if it is unchanged. The report may arrive
    /// after a suspension.
    #[must_use]
    pub fn used(self) -> Option<CredentialRegister> {
        match self {
            CredentialRegister::Inactive => Some(CredentialRegister::Active),
            CredentialRegister::SuspendedUnused => Some(CredentialRegister::SuspendedUsed),
            _ => None,
        }
    }
}
