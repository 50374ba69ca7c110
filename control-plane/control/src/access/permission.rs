//! The single table of administrative actions and the role that each requires.
//!
//! The access layer checks it before a request message is read. Each operation checks it again, and cannot
//! read or change anything without a [`Permit`], whichever transport the call used.

use std::fmt;

use revoq_credentials::{Role, Selector, TenantName};

use super::scope::{check_requested, required_administrator};
use super::{AccessControl, AccessTarget, Caller};
use crate::error::Error;

macro_rules! actions {
    ($($Action:ident: $name:literal, $role:ident;)*) => {
        /// An administrative action.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Action {
            $($Action,)*
        }

        impl Action {
            pub(crate) const ALL: &[Action] = &[$(Action::$Action,)*];

            /// Service and method, as in the `.proto` files.
            pub(crate) fn name(self) -> &'static str {
                match self {
                    $(Action::$Action => $name,)*
                }
            }

            /// The lowest role that may perform the action.
            pub(crate) fn role(self) -> Role {
                match self {
                    $(Action::$Action => Role::$role,)*
                }
            }
        }
    };
}

actions! {
    ShowCluster: "Cluster.Status", Auditor;
    CreateJoinToken: "Cluster.CreateJoinToken", Administrator;
    RemoveNode: "Cluster.RemoveNode", Administrator;
    AcceptClock: "Cluster.AcceptClock", Administrator;
    Resize: "Cluster.Resize", Administrator;
    Restore: "Cluster.Restore", Administrator;
    RecoverMessages: "Cluster.RecoverMessages", Administrator;
    DrainNode: "Nodes.Drain", Administrator;
    UndrainNode: "Nodes.Undrain", Administrator;
    Rebalance: "Nodes.Rebalance", Administrator;
    IssueAdministrator: "Administrators.Issue", Administrator;
    ListAdministrators: "Administrators.List", Auditor;
    RemoveAdministrator: "Administrators.Remove", Administrator;
    CreateAccess: "Administrators.CreateAccess", Administrator;
    SignIn: "Administrators.SignIn", Auditor;
    CreateTenant: "Tenants.Create", Administrator;
    ListTenants: "Tenants.List", Auditor;
    CreateAuthority: "Authorities.Create", Administrator;
    TrustAuthority: "Authorities.Trust", Administrator;
    SetFirstUse: "Authorities.SetFirstUse", Administrator;
    ListAuthorities: "Authorities.List", Auditor;
    CreateDevice: "Devices.Create", Operator;
    ListDevices: "Devices.List", Auditor;
    ShowDevice: "Devices.Show", Auditor;
    IssueCertificate: "Certificates.Issue", Operator;
    SignCertificate: "Certificates.Sign", Operator;
    RegisterCertificate: "Certificates.Register", Operator;
    ListCertificates: "Certificates.List", Auditor;
    ShowCertificate: "Certificates.Show", Auditor;
    ExplainCertificate: "Certificates.Explain", Auditor;
    SetPassword: "Passwords.Set", Operator;
    ListPasswords: "Passwords.List", Auditor;
    ShowPassword: "Passwords.Show", Auditor;
    CreateToken: "Tokens.Create", Operator;
    ListTokens: "Tokens.List", Auditor;
    ShowToken: "Tokens.Show", Auditor;
    ApplyPolicy: "Policies.Apply", Administrator;
    ListPolicies: "Policies.List", Auditor;
    ShowPolicy: "Policies.Show", Auditor;
    AttachPolicy: "Policies.Attach", Administrator;
    DeletePolicy: "Policies.Delete", Administrator;
    TestPolicies: "Policies.Test", Auditor;
    ExplainPolicies: "Policies.Explain", Auditor;
    SetTopicMap: "TopicMaps.Set", Administrator;
    DeleteTopicMap: "TopicMaps.Delete", Administrator;
    ListTopicMaps: "TopicMaps.List", Auditor;
    // Tenants and authorities need a higher role: see `AccessControl::permit_transition`.
    Transition: "Credentials.Transition", Operator;
    Fence: "Credentials.Fence", Auditor;
    WatchEvents: "Credentials.Watch", Auditor;
    ListSessions: "Sessions.List", Auditor;
    ListRefusals: "Sessions.Refused", Auditor;
    DisconnectSessions: "Sessions.Disconnect", Operator;
    ShowSessions: "Sessions.Show", Auditor;
    ListQueues: "Sessions.Queues", Auditor;
    PurgeSession: "Sessions.Purge", Operator;
    ListRetained: "Retained.List", Auditor;
    DeleteRetained: "Retained.Delete", Operator;
    Follow: "Topics.Follow", Operator;
    Publish: "Topics.Publish", Operator;
    ListSettings: "Settings.List", Auditor;
    SetSetting: "Settings.Set", Administrator;
    RehearseSetting: "Settings.Rehearse", Auditor;
    ListAudit: "Audit.List", Auditor;
    TakeBackup: "Backups.Take", Administrator;
    Replay: "Backups.Replay", Administrator;
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Proof that a caller is authorized for its request.
#[derive(Clone, Copy)]
pub(crate) struct Permit<'a>(&'a Caller);

impl<'a> Permit<'a> {
    pub(crate) fn caller(self) -> &'a Caller {
        self.0
    }

    /// The tenant that the call is limited to, or `None` for all tenants. See [`Caller::scope`].
    pub(crate) fn tenant(self) -> Option<&'a TenantName> {
        self.0.scope()
    }

    /// Returns a permit for a node that acts on itself. The node's identity and its right to make the call
    /// must already have been checked.
    pub(crate) fn node(caller: &'a Caller) -> Permit<'a> {
        Permit(caller)
    }
}

impl AccessControl {
    /// Authorizes an action. Rejects and audits a caller whose role or tenant does not allow it.
    pub(crate) fn permit<'a>(
        &self,
        caller: &'a Caller,
        action: Action,
        reach: AccessTarget<'_>,
    ) -> Result<Permit<'a>, Error> {
        self.require(caller, action, action.role(), reach, action)
    }

    /// Authorizes a transition. A transition of a tenant or an authority affects everything below it, so it
    /// requires a higher role. Callers that are bound to a tenant cannot change that tenant's state.
    pub(crate) fn permit_transition<'a>(
        &self,
        caller: &'a Caller,
        selector: &Selector,
    ) -> Result<Permit<'a>, Error> {
        let what = format_args!("a transition of {selector}");
        let (role, reach) = match selector {
            Selector::Tenant(tenant) => (Role::Administrator, AccessTarget::TenantItself(tenant)),
            Selector::Authority { tenant, .. } => (Role::Administrator, AccessTarget::Tenant(tenant)),
            Selector::Device { tenant, .. }
            | Selector::Label { tenant, .. }
            | Selector::IssuedBefore { tenant, .. }
            | Selector::Password { tenant, .. } => (Action::Transition.role(), AccessTarget::Tenant(tenant)),
            _ => (Action::Transition.role(), AccessTarget::Visible),
        };
        self.require(caller, Action::Transition, role, reach, what)
    }

    fn require<'a>(
        &self,
        caller: &'a Caller,
        action: Action,
        needed: Role,
        reach: AccessTarget<'_>,
        what: impl fmt::Display,
    ) -> Result<Permit<'a>, Error> {
        let text = if !has_role(caller, needed) {
            lacks(caller, &format!("the role {needed}"), what)
        } else if let Some(required) = required_administrator(caller, reach) {
            lacks(caller, &required, what)
        } else {
            check_requested(caller, reach)?;
            return Ok(Permit(caller));
        };
        self.denied(caller, action, &text);
        Err(Error::Forbidden(text))
    }
}

/// Whether a caller has the role `needed` or a higher one. The process itself has every role. Anyone with a
/// replica's data directory also has every role, because that directory contains all data anyway.
pub(crate) fn has_role(caller: &Caller, needed: Role) -> bool {
    match caller {
        Caller::Administrator { role, .. } => rank(*role) >= rank(needed),
        Caller::Local | Caller::Replica { .. } => true,
        _ => false,
    }
}

/// Formats the error for a caller that lacks a required permission.
pub(super) fn lacks(caller: &Caller, needed: &str, what: impl fmt::Display) -> String {
    format!("{what} needs {needed} and {caller} is {}; ask somebody who may", caller.kind())
}

fn rank(role: Role) -> u8 {
    match role {
        Role::Administrator => 2,
        Role::Operator => 1,
        Role::Auditor => 0,
    }
}

#[cfg(test)]
mod tests {
    use revoq_credentials::NodeId;

    use super::*;

    fn somebody(role: Role) -> Caller {
        let (name, fingerprint) =
            ("otto".parse().expect("a name"), revoq_credentials::Fingerprint::of(b"otto"));
        Caller::Administrator { name, fingerprint, role, tenant: None, requested: None }
    }

    #[test]
    fn higher_roles_include_lower_ones_and_replicas_have_all() {
        let roles = [Role::Auditor, Role::Operator, Role::Administrator];
        for (held, role) in roles.iter().enumerate() {
            for (needed, other) in roles.iter().enumerate() {
                assert_eq!(has_role(&somebody(*role), *other), held >= needed, "{role} for {other}");
            }
            assert!(has_role(&Caller::Local, *role));
            assert!(has_role(&Caller::Replica { name: "r".to_owned(), requested: None }, *role));
            assert!(!has_role(&Caller::Anonymous, *role));
            let name = "b".parse().expect("a name");
            assert!(!has_role(&Caller::Broker { node: NodeId(1), name }, *role));
        }
    }

    #[test]
    fn auditors_only_read() {
        for action in Action::ALL {
            let (_, method) = action.name().split_once('.').expect("service and method");
            let reads = [
                "List", "Show", "Explain", "Test", "Status", "Fence", "Watch", "Refused", "SignIn",
                "Rehearse", "Queues",
            ]
            .contains(&method);
            assert_eq!(action.role() == Role::Auditor, reads, "{action}");
        }
    }
}
