//! JWT issuers, their keys and their revocations.
use revoq_credentials::{RevocationReason, State};
use revoq_proto::convert::values;
use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::{Fence, Reported, Tabular, Timestamp, fields, from_wire, non_empty, plural, state, time_span};

/// An issuer whose JWTs a tenant accepts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct JwtIssuer {
    /// The tenant.
    pub tenant: String,
    /// The name of the issuer.
    pub name: String,
    /// `active`, `suspended` or `revoked`.
    #[schema(value_type = String)]
    pub state: Reported<State>,
    /// Any of `no_keys` and `failing`.
    pub problems: Vec<String>,
    /// Why the last fetch failed.
    pub error: Option<String>,
    /// The value of the `iss` claim.
    pub issuer: String,
    /// The claim that names the audience.
    pub audience_claim: String,
    /// The audience claim must contain one of these.
    pub audiences: Vec<String>,
    /// The accepted signature algorithms.
    pub algorithms: Vec<String>,
    /// The claim that names the device.
    pub device_claim: String,
    /// `string`, `integer`, or the SPIFFE ID that the device claim must be within.
    pub device_format: String,
    /// Whether a valid JWT creates its device.
    pub create_devices: bool,
    /// The URL from which the keys are fetched.
    pub jwks_url: Option<String>,
    /// Whether fetches carry an `Authorization` header.
    pub has_authorization: bool,
    /// The time between fetches.
    pub interval_ms: Option<u64>,
    /// The keys in force.
    pub keys: Vec<JwtSigningKey>,
    /// The thumbprints of the keys that were removed permanently.
    pub removed_keys: Vec<String>,
    /// When a key was last added or removed.
    pub keys_changed: Timestamp,
    /// The revision of the last change.
    pub revision: u64,
}

impl From<v1::JwtIssuer> for JwtIssuer {
    fn from(wire: v1::JwtIssuer) -> JwtIssuer {
        let key = |key: v1::JwtSigningKey| from_wire!(key => JwtSigningKey { thumbprint, algorithms; id: non_empty(key.id), });
        from_wire!(wire => JwtIssuer {
            tenant, name, problems, issuer, audiences, algorithms, device_claim, create_devices, removed_keys,
            revision, audience_claim, device_format, has_authorization;
            state: state(wire.state),
            error: non_empty(wire.error),
            jwks_url: non_empty(wire.jwks_url),
            interval_ms: (wire.interval_ms > 0).then_some(wire.interval_ms),
            keys: wire.keys.into_iter().map(key).collect(),
            keys_changed: wire.keys_changed_ms.into(),
        })
    }
}

impl Tabular for JwtIssuer {
    const COLUMNS: &'static [&'static str] = &["name", "state", "status", "keys", "issuer", "audiences"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        let status = if self.problems.is_empty() { "current".to_owned() } else { self.problems.join(",") };
        fields!(self: name, tenant, state, "status" => status, [error], issuer, audience_claim,
            "audiences" => self.audiences.join(", "), "algorithms" => self.algorithms.join(", "),
            device_claim, device_format, create_devices, [jwks_url], has_authorization,
            "interval" => self.interval_ms.map_or_default(time_span), "keys" => self.keys.len(),
            "removed_keys" => self.removed_keys.len(), keys_changed, revision)
    }
}

/// A key that verifies JWTs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct JwtSigningKey {
    /// The `kid`.
    pub id: Option<String>,
    /// A digest that identifies the key in this cluster. It is not that of RFC 7638.
    pub thumbprint: String,
    /// Those of the issuer's algorithms that the key supports.
    pub algorithms: Vec<String>,
}

impl Tabular for JwtSigningKey {
    const COLUMNS: &'static [&'static str] = &["id", "algorithms", "thumbprint"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields!(self: [id], "algorithms" => self.algorithms.join(","), thumbprint)
    }
}

/// A revoked JWT.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct RevokedJwt {
    /// Its `jti`, or `sha256:` and a digest if it has none.
    pub jti: String,
    /// The revocation reason (RFC 5280).
    #[schema(value_type = String)]
    pub reason: Reported<RevocationReason>,
    /// When it was revoked.
    pub revoked: Timestamp,
}

impl From<v1::RevokedJwt> for RevokedJwt {
    fn from(wire: v1::RevokedJwt) -> RevokedJwt {
        let reason = Reported::decode(values::revocation_reason, wire.reason);
        RevokedJwt { jti: wire.jti, reason, revoked: wire.revoked_ms.into() }
    }
}

impl Tabular for RevokedJwt {
    const COLUMNS: &'static [&'static str] = &["jti", "reason", "revoked"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields!(self: jti, reason, revoked)
    }
}

/// The verdict on a JWT. A rejected JWT has only a reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct JwtCheck {
    /// Whether the JWT authenticates a device.
    pub accepted: bool,
    /// Why it is rejected.
    pub reason: Option<String>,
    /// The name of its issuer.
    pub issuer: Option<String>,
    /// The device that it names.
    pub device: Option<String>,
    /// The ID by which it can be revoked.
    pub jti: Option<String>,
    /// When its sessions end.
    pub not_after: Timestamp,
}

impl From<v1::CheckJwtResponse> for JwtCheck {
    fn from(wire: v1::CheckJwtResponse) -> JwtCheck {
        let [reason, issuer, device, jti] = [wire.reason, wire.issuer, wire.device, wire.jti].map(non_empty);
        JwtCheck { accepted: wire.accepted, reason, issuer, device, jti, not_after: wire.not_after_ms.into() }
    }
}

impl Tabular for JwtCheck {
    const COLUMNS: &'static [&'static str] = &["verdict", "reason", "device"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        let verdict = if self.accepted { "accepted" } else { "rejected" };
        fields!(self: "verdict" => verdict, [reason], [issuer], [device], [jti], not_after)
    }
}

/// The result of a change that concerns a JWT issuer, or of its dry run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct JwtChange {
    /// Nothing was changed, only counted.
    pub dry_run: bool,
    /// The revision whose fence covers the change, even if an earlier request made it. Null for a dry run.
    pub revision: Option<u64>,
    /// False if there was nothing to change.
    pub changed: bool,
    /// Dry run: live sessions that would be cut.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sessions_cut: Option<u64>,
    /// Dry run: persistent sessions of offline clients that would be discarded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sessions_discarded: Option<u64>,
    /// Consequences that the caller may not expect.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The fence, if it was waited for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fence: Option<Fence>,
}

impl JwtChange {
    /// Converts a response.
    #[must_use]
    pub fn new(dry_run: bool, wire: v1::JwtChangeResponse) -> JwtChange {
        from_wire!(wire => JwtChange {
            changed, warnings;
            dry_run,
            revision: (!dry_run).then_some(wire.revision),
            sessions_cut: dry_run.then(|| wire.sessions.iter().map(|node| node.sessions).sum()),
            sessions_discarded: dry_run.then(|| wire.sessions.iter().map(|node| node.away).sum()),
            fence: None,
        })
    }

    /// Returns a line that reports `action`, such as `suspend JWT issuer sso`.
    #[must_use]
    pub fn summary(&self, action: &str) -> String {
        match (self.revision, self.changed) {
            (Some(revision), true) => format!("{action}: done; revision {revision}\n"),
            (Some(revision), false) => format!("{action}: unchanged; revision {revision}\n"),
            (None, false) => format!("dry run: {action}: nothing would change\n"),
            (None, true) => format!(
                "dry run: {action}: {} would be cut and {} discarded\n",
                plural(self.sessions_cut.unwrap_or_default(), "live session"),
                plural(self.sessions_discarded.unwrap_or_default(), "offline session")
            ),
        }
    }
}
