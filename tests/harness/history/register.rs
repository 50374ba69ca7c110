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
pub enum LinearizableCredentialState {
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

impl LinearizableCredentialState {
    /// All values.
    pub const ALL: [LinearizableCredentialState; 6] = [
        LinearizableCredentialState::Inactive,
        LinearizableCredentialState::Active,
        LinearizableCredentialState::SuspendedUnused,
        LinearizableCredentialState::SuspendedUsed,
        LinearizableCredentialState::Revoked,
        LinearizableCredentialState::Gone,
    ];

    /// The state that a reader sees.
    #[must_use]
    pub fn state(self) -> CredentialState {
        match self {
            LinearizableCredentialState::Inactive => CredentialState::Inactive,
            LinearizableCredentialState::Active => CredentialState::Active,
            LinearizableCredentialState::SuspendedUnused | LinearizableCredentialState::SuspendedUsed => {
                CredentialState::Suspended
            }
            LinearizableCredentialState::Revoked => CredentialState::Revoked,
            LinearizableCredentialState::Gone => CredentialState::Gone,
        }
    }

    /// Returns the value after a change, or `None` if the state does not allow it.
    #[must_use]
    pub fn after(self, change: StateChange) -> Option<LinearizableCredentialState> {
        match (change, self) {
            (StateChange::Suspend, LinearizableCredentialState::Inactive) => {
                Some(LinearizableCredentialState::SuspendedUnused)
            }
            (StateChange::Suspend, LinearizableCredentialState::Active) => {
                Some(LinearizableCredentialState::SuspendedUsed)
            }
            (StateChange::Reactivate, LinearizableCredentialState::SuspendedUnused) => {
                Some(LinearizableCredentialState::Inactive)
            }
            (StateChange::Reactivate, LinearizableCredentialState::SuspendedUsed) => {
                Some(LinearizableCredentialState::Active)
            }
            (StateChange::Suspend | StateChange::Reactivate, _) => None,
            (
                StateChange::Revoke,
                LinearizableCredentialState::Revoked | LinearizableCredentialState::Gone,
            ) => None,
            (StateChange::Revoke, _) => Some(LinearizableCredentialState::Revoked),
            (StateChange::Delete, LinearizableCredentialState::Gone) => None,
            (StateChange::Delete, _) => Some(LinearizableCredentialState::Gone),
        }
    }

    /// Returns the value after the first use is reported, or `None` if it is unchanged. The report may arrive
    /// after a suspension.
    #[must_use]
    pub fn used(self) -> Option<LinearizableCredentialState> {
        match self {
            LinearizableCredentialState::Inactive => Some(LinearizableCredentialState::Active),
            LinearizableCredentialState::SuspendedUnused => Some(LinearizableCredentialState::SuspendedUsed),
            _ => None,
        }
    }
}
