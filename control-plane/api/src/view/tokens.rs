//! Device token records.
use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::{Tabular, Timestamp, hex, own_state, parent_denial, reason, state};

/// A token of a device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::Token`")]
pub struct Token {
    pub id: String,
    pub tenant: String,
    pub device: String,
    pub state: String,
    /// The parent, such as the device or tenant, whose state denies the token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub denied_by: Option<String>,
    /// The state that broker nodes enforce. Present with `denied_by`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub effective_state: Option<String>,
    pub reason: Option<String>,
    pub fingerprint: String,
    pub not_after: Timestamp,
    pub created: Timestamp,
    pub first_used: Timestamp,
    pub last_used: Timestamp,
    pub revision: u64,
}

impl From<v1::Token> for Token {
    fn from(wire: v1::Token) -> Token {
        let state = state(wire.state);
        let reason = reason(&state, wire.reason);
        let (denied_by, effective_state) = parent_denial(wire.denied_by, wire.effective_state);
        Token {
            id: wire.id,
            tenant: wire.tenant,
            device: wire.device,
            state,
            denied_by,
            effective_state,
            reason,
            fingerprint: hex(&wire.fingerprint),
            not_after: wire.not_after_ms.into(),
            created: wire.created_ms.into(),
            first_used: wire.first_used_ms.into(),
            last_used: wire.last_used_ms.into(),
            revision: wire.revision,
        }
    }
}

impl Tabular for Token {
    const COLUMNS: &'static [&'static str] =
        &["id", "device", "state", "not_after", "created", "last_used", "denied_by"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        vec![
            ("id", self.id.clone()),
            ("tenant", self.tenant.clone()),
            ("device", self.device.clone()),
            ("state", self.effective_state.as_ref().unwrap_or(&self.state).clone()),
            ("denied_by", self.denied_by.clone().unwrap_or_default()),
            ("own_state", own_state(&self.state, self.denied_by.as_ref())),
            ("reason", self.reason.clone().unwrap_or_default()),
            ("not_after", self.not_after.to_string()),
            ("fingerprint", self.fingerprint.clone()),
            ("created", self.created.to_string()),
            ("first_used", self.first_used.to_string()),
            ("last_used", self.last_used.to_string()),
            ("revision", self.revision.to_string()),
        ]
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
        let text = Some(wire.text).filter(|text| !text.is_empty());
        Some(TokenCreated { revision: wire.revision, text, token: wire.token?.into() })
    }
}
