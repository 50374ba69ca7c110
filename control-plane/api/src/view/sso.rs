//! Single sign-on for the console.
use revoq_credentials::Role;
use revoq_proto::convert::values;
use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::{Reported, Tabular, Timestamp, fields, from_wire, non_empty};

/// The identity provider. Its client secret is never returned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct SsoProvider {
    /// The issuer URL.
    pub issuer: String,
    /// The console's client ID.
    pub client_id: String,
    /// The URL to register with the provider.
    pub redirect_url: String,
    /// The requested scopes.
    pub scopes: Vec<String>,
    /// The claim with a person's groups.
    pub groups_claim: String,
    /// The claim with a person's name.
    pub name_claim: String,
}

impl From<v1::SsoProvider> for SsoProvider {
    fn from(wire: v1::SsoProvider) -> SsoProvider {
        from_wire!(wire => SsoProvider { issuer, client_id, redirect_url, scopes, groups_claim, name_claim; })
    }
}

impl Tabular for SsoProvider {
    const COLUMNS: &'static [&'static str] = &["issuer", "client_id", "redirect_url"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields!(self: issuer, client_id, redirect_url, "scopes" => self.scopes.join(" "), groups_claim, name_claim)
    }
}

/// The role of a group's members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct SsoMapping {
    /// The group at the identity provider.
    pub group: String,
    /// The role.
    #[schema(value_type = String)]
    pub role: Reported<Role>,
    /// The tenant in which the role applies, or null for the whole cluster.
    pub tenant: Option<String>,
}

impl From<v1::SsoMapping> for SsoMapping {
    fn from(wire: v1::SsoMapping) -> SsoMapping {
        SsoMapping {
            group: wire.group,
            role: Reported::decode(values::role, wire.role),
            tenant: non_empty(wire.tenant),
        }
    }
}

impl Tabular for SsoMapping {
    const COLUMNS: &'static [&'static str] = &["group", "role", "tenant"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields!(self: group, role, [tenant])
    }
}

/// A browser that is signed in through the identity provider.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct SsoSession {
    /// The person's name in the audit log.
    pub person: String,
    /// The person's permanent ID at the provider.
    pub subject: String,
    /// The source of the session's role and tenant.
    #[serde(flatten)]
    pub mapping: SsoMapping,
    /// When the session was last used, to the minute.
    pub last_used: Timestamp,
    /// When the session expires, regardless of activity.
    pub not_after: Timestamp,
}

impl From<v1::SsoSession> for SsoSession {
    fn from(wire: v1::SsoSession) -> SsoSession {
        from_wire!(wire => SsoSession {
            person, subject;
            mapping: wire.mapping.unwrap_or_default().into(),
            last_used: wire.last_used_ms.into(),
            not_after: wire.not_after_ms.into(),
        })
    }
}

impl Tabular for SsoSession {
    const COLUMNS: &'static [&'static str] =
        &["person", "subject", "group", "role", "tenant", "last_used", "not_after"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        let mut all: Vec<_> = fields!(self: person, subject, last_used, not_after);
        all.splice(2..2, self.mapping.fields());
        all
    }
}
