//! The states of credentials, and the transitions between them.
//!
//! ```text
//!     inactive ──first authentication──▶ active ──suspend──▶ suspended ──reactivate──▶ (the state before)
//!         └──────────── suspend ─────────────────▶ ┘
//!     inactive, active, suspended ── revoke(reason) ──▶ revoked        any ── delete ──▶ deleted
//! ```
//!
//! Certificates begin inactive. Devices, authorities and tenants have no first use and begin active.

use std::fmt;

use minicbor::{Decode, Decoder, Encode, Encoder, decode, encode};

use crate::codec::numbered;

/// The lifecycle state of a credential, device, authority or tenant. States are ordered by severity, so the
/// more severe of two denied states is their maximum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum State {
    /// Registered but never used. The first successful authentication makes it active.
    Inactive,
    /// In use.
    Active,
    /// Rejected until it is reactivated.
    Suspended,
    /// Rejected permanently.
    Revoked,
    /// Removed.
    Deleted,
}

numbered!(State, "state" {
    Inactive = 1: "inactive",
    Active = 2: "active",
    Suspended = 3: "suspended",
    Revoked = 4: "revoked",
    Deleted = 5: "deleted",
});

impl State {
    /// Whether authentication is rejected in this state.
    pub fn is_denied(self) -> bool {
        self >= State::Suspended
    }

    /// Whether this state ends persistent sessions. A revocation with the reason `superseded` does not end
    /// them: the device resumes its session with the new credential.
    pub fn ends_sessions(self, reason: Option<RevocationReason>) -> bool {
        match self {
            State::Inactive | State::Active | State::Suspended => false,
            State::Revoked => reason != Some(RevocationReason::Superseded),
            State::Deleted => true,
        }
    }
}

/// Why a certificate was revoked (RFC 5280 section 5.3.1; the codes and names are those of `CRLReason`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[expect(missing_docs, reason = "RFC 5280 defines them")]
pub enum RevocationReason {
    #[default]
    Unspecified,
    KeyCompromise,
    CaCompromise,
    AffiliationChanged,
    Superseded,
    CessationOfOperation,
    CertificateHold,
    PrivilegeWithdrawn = 9,
    AaCompromise = 10,
}

numbered!(RevocationReason, "revocation reason" {
    Unspecified = 0: "unspecified",
    KeyCompromise = 1: "keyCompromise",
    CaCompromise = 2: "cACompromise",
    AffiliationChanged = 3: "affiliationChanged",
    Superseded = 4: "superseded",
    CessationOfOperation = 5: "cessationOfOperation",
    CertificateHold = 6: "certificateHold",
    PrivilegeWithdrawn = 9: "privilegeWithdrawn",
    AaCompromise = 10: "aACompromise",
});

impl RevocationReason {
    /// Whether the reason says that some private key is compromised.
    pub fn is_compromise(self) -> bool {
        matches!(self, Self::KeyCompromise | Self::CaCompromise | Self::AaCompromise)
    }
}

/// A state change requested by an administrator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Transition {
    /// Rejects until reactivated.
    #[n(0)]
    Suspend,
    /// Undoes a suspension.
    #[n(1)]
    Reactivate,
    /// Rejects permanently.
    #[n(2)]
    Revoke(#[n(0)] RevocationReason),
    /// Removes the object.
    #[n(3)]
    Delete,
}

impl fmt::Display for Transition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Transition::Suspend => "suspend",
            Transition::Reactivate => "reactivate",
            Transition::Revoke(_) => "revoke",
            Transition::Delete => "delete",
        })
    }
}

/// A transition that the state does not allow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{from} cannot become {to}")]
pub struct IllegalTransition {
    /// The current state.
    pub from: State,
    /// The requested state; active for a reactivation.
    pub to: State,
}

/// A state with its associated data. Only valid combinations exist. `before_suspension` is set exactly if the
/// state is suspended, and is either inactive or active. `reason` is set on revocation and kept after
/// deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Status {
    /// The state.
    pub state: State,
    /// The state that a reactivation restores.
    pub before_suspension: Option<State>,
    /// The revocation reason.
    pub reason: Option<RevocationReason>,
}

impl Status {
    /// The status of a credential that was never used.
    pub const INACTIVE: Status = Status { state: State::Inactive, before_suspension: None, reason: None };

    /// The status of a credential in use, and the initial status of devices, authorities and tenants.
    pub const ACTIVE: Status = Status { state: State::Active, before_suspension: None, reason: None };

    /// The status of a certificate that awaits approval before its first use.
    pub const SUSPENDED_UNUSED: Status =
        Status { state: State::Suspended, before_suspension: Some(State::Inactive), reason: None };

    /// Builds a status from its parts. Returns `None` if the combination is illegal.
    pub fn from_parts(
        state: State,
        before_suspension: Option<State>,
        reason: Option<RevocationReason>,
    ) -> Option<Status> {
        let legal = match state {
            State::Inactive | State::Active => before_suspension.is_none() && reason.is_none(),
            State::Suspended => {
                matches!(before_suspension, Some(State::Inactive | State::Active)) && reason.is_none()
            }
            State::Revoked => before_suspension.is_none() && reason.is_some(),
            State::Deleted => before_suspension.is_none(),
        };
        legal.then_some(Status { state, before_suspension, reason })
    }

    /// The status after a transition.
    pub fn apply(self, transition: Transition) -> Result<Status, IllegalTransition> {
        let illegal = |to| Err(IllegalTransition { from: self.state, to });
        match (transition, self.state) {
            (Transition::Suspend, State::Inactive | State::Active) => {
                Ok(Status { state: State::Suspended, before_suspension: Some(self.state), reason: None })
            }
            (Transition::Suspend, _) => illegal(State::Suspended),
            (Transition::Reactivate, State::Suspended) => Ok(Status {
                state: self.before_suspension.unwrap_or(State::Active),
                before_suspension: None,
                reason: None,
            }),
            (Transition::Reactivate, _) => illegal(State::Active),
            (Transition::Revoke(_), State::Revoked | State::Deleted) => illegal(State::Revoked),
            (Transition::Revoke(reason), _) => {
                Ok(Status { state: State::Revoked, before_suspension: None, reason: Some(reason) })
            }
            (Transition::Delete, State::Deleted) => illegal(State::Deleted),
            (Transition::Delete, _) => {
                Ok(Status { state: State::Deleted, before_suspension: None, reason: self.reason })
            }
        }
    }

    /// The status after an already revoked object is revoked again for key or CA compromise. No other reason
    /// replaces the original reason.
    #[must_use]
    pub fn escalate(self, transition: Transition) -> Option<Status> {
        use RevocationReason::{CaCompromise, KeyCompromise};
        let Transition::Revoke(reason @ (KeyCompromise | CaCompromise)) = transition else { return None };
        let is_raised =
            self.state == State::Revoked && self.reason != Some(KeyCompromise) && self.reason != Some(reason);
        is_raised.then_some(Status { reason: Some(reason), ..self })
    }

    /// The status after a successful authentication, if it changes. A usage report that arrives after a
    /// suspension changes the state that a reactivation restores.
    #[must_use]
    pub fn used(self) -> Option<Status> {
        match (self.state, self.before_suspension) {
            (State::Inactive, _) => Some(Status::ACTIVE),
            (State::Suspended, Some(State::Inactive)) => {
                Some(Status { before_suspension: Some(State::Active), ..self })
            }
            _ => None,
        }
    }
}

#[derive(Encode, Decode)]
struct EncodedStatus {
    #[n(0)]
    state: State,
    #[n(1)]
    before_suspension: Option<State>,
    #[n(2)]
    reason: Option<RevocationReason>,
}

impl<C> Encode<C> for Status {
    fn encode<W: encode::Write>(&self, e: &mut Encoder<W>, c: &mut C) -> Result<(), encode::Error<W::Error>> {
        EncodedStatus { state: self.state, before_suspension: self.before_suspension, reason: self.reason }
            .encode(e, c)
    }
}

impl<'b, C> Decode<'b, C> for Status {
    fn decode(d: &mut Decoder<'b>, c: &mut C) -> Result<Self, decode::Error> {
        let parts = EncodedStatus::decode(d, c)?;
        Status::from_parts(parts.state, parts.before_suspension, parts.reason)
            .ok_or_else(|| decode::Error::message("the status has inconsistent fields"))
    }
}
