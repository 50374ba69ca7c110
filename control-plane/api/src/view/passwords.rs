//! Password records.
use revoq_credentials::{RevocationReason, State};
use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::{
    Fence, Reported, Tabular, Timestamp, fields, from_wire, hex, last_used_note, non_empty, own_state,
    parent_denial, plural, reason, state,
};

/// The password of a username.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::Password`")]
pub struct Password {
    pub tenant: String,
    pub username: String,
    pub device: String,
    #[schema(value_type = String)]
    pub state: Reported<State>,
    /// The parent, such as the device or tenant, whose state denies the password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub denied_by: Option<String>,
    /// The state that broker nodes enforce. Present with `denied_by`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub effective_state: Option<Reported<State>>,
    #[schema(value_type = Option<String>)]
    pub reason: Option<Reported<RevocationReason>>,
    pub client_id: Option<String>,
    pub iterations: u32,
    pub fingerprint: String,
    pub set: Timestamp,
    pub first_used: Timestamp,
    pub last_used: Timestamp,
    pub revision: u64,
}

impl From<v1::Password> for Password {
    fn from(wire: v1::Password) -> Password {
        let (denied_by, effective_state) = parent_denial(wire.denied_by, wire.effective_state);
        from_wire!(wire => Password {
            tenant, username, device, iterations, revision;
            state: state(wire.state),
            denied_by,
            effective_state,
            reason: reason(wire.state, wire.reason),
            client_id: non_empty(wire.client_id),
            fingerprint: hex(&wire.fingerprint),
            set: wire.set_ms.into(),
            first_used: wire.first_used_ms.into(),
            last_used: wire.last_used_ms.into(),
        })
    }
}

impl Tabular for Password {
    const COLUMNS: &'static [&'static str] =
        &["username", "device", "state", "client_id", "set", "last_used", "denied_by"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields! { self:
            username, tenant, device,
            "state" => self.effective_state.as_ref().unwrap_or(&self.state),
            [denied_by],
            "own_state" => own_state(&self.state, self.denied_by.as_ref()),
            [reason],
            "client_id" => self.client_id.as_deref().unwrap_or("(any)"),
            iterations, fingerprint, set, first_used, last_used,
            "note" => last_used_note(self.last_used),
            revision,
        }
    }
}

/// The result of setting a password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = PasswordSet)]
pub struct SetPasswordResult {
    /// The revision of the change.
    pub revision: u64,
    /// The secret, if it was generated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The password record.
    pub password: Password,
    /// The fence, with `--wait`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fence: Option<Fence>,
}

/// The result of importing a password list, or of its dry run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PasswordsImported {
    /// Nothing was changed, only checked.
    pub dry_run: bool,
    /// The revision of the last change, or null if nothing changed.
    pub revision: Option<u64>,
    /// The number of passwords set.
    pub set: usize,
    /// How many of those replaced an existing password.
    pub replaced: usize,
    /// The number of usernames that keep their existing password.
    pub unchanged: usize,
}

impl PasswordsImported {
    /// Returns a one-line summary.
    #[must_use]
    pub fn summary(&self) -> String {
        let start = if self.dry_run { "dry run: " } else { "" };
        let set = plural(self.set as u64, "password");
        let verb = if self.dry_run { "would be set" } else { "set" };
        let replaced = match self.replaced {
            0 => String::new(),
            count => format!(" ({count} replaced)"),
        };
        let unchanged = match self.unchanged {
            0 => String::new(),
            count => format!(", {} unchanged", plural(count as u64, "username")),
        };
        let revision = self.revision.map_or(String::new(), |revision| format!("; revision {revision}"));
        format!("{start}{set} {verb}{replaced}{unchanged}{revision}\n")
    }
}
