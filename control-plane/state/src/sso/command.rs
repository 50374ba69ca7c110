//! The commands of single sign-on.

use minicbor::{Decode, Encode};
use revoq_credentials::{Fingerprint, TenantName};

use super::rows::{SsoMapping, SsoProvider, SsoSession};

/// A change to the provider, a mapping or sessions.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum SsoStep {
    /// Adds the provider, or replaces its settings.
    #[n(0)]
    Configure(#[n(0)] Box<SsoProvider>),
    /// Removes the provider and every mapping.
    #[n(1)]
    Remove,
    /// Adds a mapping. A role cannot be replaced, so every loss of access is an `Unmap`, which recoveries repeat.
    #[n(2)]
    Map(#[n(0)] SsoMapping),
    /// Removes the mapping of a group.
    #[n(3)]
    Unmap(#[n(0)] Option<TenantName>, #[n(1)] String),
    /// Starts a session, if its mapping still exists and the provider still has this fingerprint.
    #[n(4)]
    SignIn(#[n(0)] Box<SsoSession>, #[n(1)] Fingerprint),
    /// Records activity in the session with this cookie.
    #[n(5)]
    Use(#[n(0)] Fingerprint),
    /// Ends the session with this cookie.
    #[n(6)]
    SignOut(#[n(0)] Fingerprint),
    /// Ends the sessions of the person with this name or subject, in one tenant or everywhere.
    #[n(7)]
    EndSessions(#[n(0)] Option<TenantName>, #[n(1)] String),
}

impl SsoStep {
    pub(crate) fn subject(&self) -> String {
        match self {
            SsoStep::Configure(_) | SsoStep::Remove => "sso provider".to_owned(),
            SsoStep::Map(SsoMapping { tenant, group, .. }) | SsoStep::Unmap(tenant, group) => {
                subject(tenant.as_ref(), "group", group)
            }
            SsoStep::SignIn(session, _) => session_subject(session),
            SsoStep::Use(_) | SsoStep::SignOut(_) => "console".to_owned(),
            SsoStep::EndSessions(tenant, person) => subject(tenant.as_ref(), "person", person),
        }
    }
}

pub(super) fn session_subject(session: &SsoSession) -> String {
    subject(session.mapping.tenant.as_ref(), "person", &session.person.name)
}

/// The tenant comes first, so that no name can imitate it.
fn subject(tenant: Option<&TenantName>, kind: &str, name: &str) -> String {
    let scope = tenant.map_or_default(|tenant| format!(" in tenant {tenant}"));
    format!("sso{scope} for {kind} {name}")
}
