//! Device token records.
use revoq_credentials::{RevocationReason, State};
use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::{
    Reported, Tabular, Timestamp, fields, from_wire, hex, last_used_note, non_empty, own_state,
    parent_denial, reason, state,
};

/// A token of a device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::Token`")]
pub struct Token {
    pub id: String,
    pub tenant: String,
    pub device: String,
    #[schema(value_type = String)]
    pub state: Reported<State>,
    /// The parent, such as the device or tenant, whose state denies the token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub denied_by: Option<String>,
    /// The state that broker nodes enforce. Present with `denied_by`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub effective_state: Option<Reported<State>>,
    #[schema(value_type = Option<String>)]
    pub reason: Option<Reported<RevocationReason>>,
    pub fingerprint: String,
    pub not_after: Timestamp,
    pub created: Timestamp,
    pub first_used: Timestamp,
    pub last_used: Timestamp,
    pub revision: u64,
}

impl From<v1::Token> for Token {
    fn from(wire: v1::Token) -> Token {
        let (denied_by, effective_state) = parent_denial(wire.denied_by, wire.effective_state);
        from_wire!(wire => Token {
            id, tenant, device, revision;
            state: state(wire.state),
            denied_by,
            effective_state,
            reason: reason(wire.state, wire.reason),
            fingerprint: hex(&wire.fingerprint),
            not_after: wire.not_after_ms.into(),
            created: wire.created_ms.into(),
            first_used: wire.first_used_ms.into(),
            last_used: wire.last_used_ms.into(),
        })
    }
}

impl Tabular for Token {
    const COLUMNS: &'static [&'static str] =
        &["id", "device", "state", "not_after", "created", "last_used", "denied_by"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields! { self:
            id, tenant, device,
            "state" => self.effective_state.as_ref().unwrap_or(&self.state),
            [denied_by],
            "own_state" => own_state(&self.state, self.denied_by.as_ref()),
            [reason], not_after, fingerprint, created, first_used, last_used,
            "note" => last_used_note(self.last_used),
            revision,
        }
    }
}

/// A new device token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct TokenCreated {
    /// The revision of the change.
    pub revision: u64,
    /// The secret, if it was generated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The token record.
    pub token: Token,
}

impl TokenCreated {
    /// Converts a response. Returns `None` if it has no token.
    #[must_use]
    pub fn new(wire: v1::CreateTokenResponse) -> Option<TokenCreated> {
        let text = non_empty(wire.text);
        Some(TokenCreated { revision: wire.revision, text, token: wire.token?.into() })
    }
}
