//! Models a credential's state as a register, with these transitions:
//!
//! ```text
//!     inactive ──first authentication──▶ active ──suspend──▶ suspended ──reactivate──▶ (the state before)
//!         └──────────── suspend ─────────────────▶ ┘
//!     inactive, active, suspended ── revoke ──▶ revoked            any ── delete ──▶ gone
//! ```
//!
//! Written from the diagram, independently of the code under test.

use super::record::{Change, State};

/// The register's value. It holds more than a reader sees, because reactivation restores the earlier state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Register {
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

impl Register {
    /// All values.
    pub const ALL: [Register; 6] = [
        Register::Inactive,
        Register::Active,
        Register::SuspendedUnused,
        Register::SuspendedUsed,
        Register::Revoked,
        Register::Gone,
    ];

    /// The state that a reader sees.
    #[must_use]
    pub fn state(self) -> State {
        match self {
            Register::Inactive => State::Inactive,
            Register::Active => State::Active,
            Register::SuspendedUnused | Register::SuspendedUsed => State::Suspended,
            Register::Revoked => State::Revoked,
            Register::Gone => State::Gone,
        }
    }

    /// Returns the value after a change, or `None` if the state does not allow it.
    #[must_use]
    pub fn after(self, change: Change) -> Option<Register> {
        match (change, self) {
            (Change::Suspend, Register::Inactive) => Some(Register::SuspendedUnused),
            (Change::Suspend, Register::Active) => Some(Register::SuspendedUsed),
            (Change::Reactivate, Register::SuspendedUnused) => Some(Register::Inactive),
            (Change::Reactivate, Register::SuspendedUsed) => Some(Register::Active),
            (Change::Suspend | Change::Reactivate, _) => None,
            (Change::Revoke, Register::Revoked | Register::Gone) => None,
            (Change::Revoke, _) => Some(Register::Revoked),
            (Change::Delete, Register::Gone) => None,
            (Change::Delete, _) => Some(Register::Gone),
        }
    }

    /// Returns the value after the first use is reported, or `None` if it is unchanged. The report may arrive
    /// after a suspension.
    #[must_use]
    pub fn used(self) -> Option<Register> {
        match self {
            Register::Inactive => Some(Register::Active),
            Register::SuspendedUnused => Some(Register::SuspendedUsed),
            _ => None,
        }
    }
}
