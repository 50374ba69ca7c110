//! The single table of administrative actions and the role that each requires.
//!
//! The access layer checks it before a request message is read. Each operation checks it again, and cannot
//! read or change anything without a [`AuthorizationProof`], whichever transport the call used.

use std::fmt;

use revoq_credentials::{Role, Selector, TenantName};

use super::scope::{check_requested, required_administrator};
use super::{AccessControl, AccessTarget, AuthenticatedCaller};
use crate::error::Error;

macro_rules! actions {
    ($($Action:ident: $name:literal, $role:ident;)*) => {
        /// An administrative action.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum AdminAction {
            $($Action,)*
        }

        impl AdminAction {
            pub(crate) const ALL: &[AdminAction] = &[$(AdminAction::$Action,)*];

            /// Service and method, as in the `.proto` files.
            pub(crate) fn name(self) -> &'static str {
                match self {
                    $(AdminAction::$Action => $name,)*
                }
            }

            /// The lowest role that may perform the action.
            pub(crate) fn role(self) -> Role {
                match self {
                    $(AdminAction::$Action => Role::$role,)*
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
    DeclareNodeDead: "Nodes.DeclareDead", Administrator;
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

impl fmt::Display for AdminAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Proof that a caller is authorized for its request.
#[derive(Clone, Copy)]
pub(crate) struct AuthorizationProof<'a>(&'a AuthenticatedCaller);

impl<'a> AuthorizationProof<'a> {
    pub(crate) fn caller(self) -> &'a AuthenticatedCaller {
        self.0
    }

    /// The tenant that the call is limited to, or `None` for all tenants. See [`AuthenticatedCaller::scope`].
    pub(crate) fn tenant(self) -> Option<&'a TenantName> {
        self.0.scope()
    }

    /// Returns a permit for a node that acts on itself. The node's identity and its right to make the call
    /// must already have been checked.
    pub(crate) fn node(caller: &'a AuthenticatedCaller) -> AuthorizationProof<'a> {
        AuthorizationProof(caller)
    }
}

impl AccessControl {
    /// Authorizes an action. Rejects and audits a caller whose role or tenant does not allow it.
    pub(crate) fn permit<'a>(
        &self,
        caller: &'a AuthenticatedCaller,
        action: AdminAction,
        reach: AccessTarget<'_>,
    ) -> Result<AuthorizationProof<'a>, Error> {
        self.require(caller, action, action.role(), reach, action)
    }

    /// Authorizes a transition. A transition of a tenant or an authority affects everything below it, so it
    /// requires a higher role. Callers that are bound to a tenant cannot change that tenant's state.
    pub(crate) fn permit_transition<'a>(
        &self,
        caller: &'a AuthenticatedCaller,
        selector: &Selector,
    ) -> Result<AuthorizationProof<'a>, Error> {
        let what = format_args!("a transition of {selector}");
        let (role, reach) = match selector {
            Selector::Tenant(tenant) => (Role::Administrator, AccessTarget::TenantItself(tenant)),
            Selector::Authority { tenant, .. } => (Role::Administrator, AccessTarget::Tenant(tenant)),
            Selector::Device { tenant, .. }
            | Selector::Label { tenant, .. }
            | Selector::IssuedBefore { tenant, .. }
            | Selector::Password { tenant, .. } => {
                (AdminAction::Transition.role(), AccessTarget::Tenant(tenant))
            }
            _ => (AdminAction::Transition.role(), AccessTarget::Visible),
        };
        self.require(caller, AdminAction::Transition, role, reach, what)
    }

    fn require<'a>(
        &self,
        caller: &'a AuthenticatedCaller,
        action: AdminAction,
        needed: Role,
        reach: AccessTarget<'_>,
        what: impl fmt::Display,
    ) -> Result<AuthorizationProof<'a>, Error> {
        let text = if !has_role(caller, needed) {
            lacks(caller, &format!("the role {needed}"), what)
        } else if let Some(required) = required_administrator(caller, reach) {
            lacks(caller, &required, what)
        } else {
            check_requested(caller, reach)?;
            return Ok(AuthorizationProof(caller));
        };
        self.denied(caller, action, &text);
        Err(Error::Forbidden(text))
    }
}

/// Whether a caller has the role `needed` or a higher one. The process itself has every role. Anyone with a
/// replica's data directory also has every role, because that directory contains all data anyway.
pub(crate) fn has_role(caller: &AuthenticatedCaller, needed: Role) -> bool {
    match caller {
        AuthenticatedCaller::Administrator { role, .. } => rank(*role) >= rank(needed),
        AuthenticatedCaller::Local | AuthenticatedCaller::Replica { .. } => true,
        _ => false,
    }
}

/// Formats the error for a caller that lacks a required permission.
pub(super) fn lacks(caller: &AuthenticatedCaller, needed: &str, what: impl fmt::Display) -> String {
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

    fn somebody(role: Role) -> AuthenticatedCaller {
        let (name, fingerprint) =
            ("otto".parse().expect("a name"), revoq_credentials::Fingerprint::of(b"otto"));
        AuthenticatedCaller::Administrator { name, fingerprint, role, tenant: None, requested: None }
    }

    #[test]
    fn higher_roles_include_lower_ones_and_replicas_have_all() {
        let roles = [Role::Auditor, Role::Operator, Role::Administrator];
        for (held, role) in roles.iter().enumerate() {
            for (needed, other) in roles.iter().enumerate() {
                assert_eq!(has_role(&somebody(*role), *other), held >= needed, "{role} for {other}");
            }
            assert!(has_role(&AuthenticatedCaller::Local, *role));
            assert!(has_role(&AuthenticatedCaller::Replica { name: "r".to_owned(), requested: None }, *role));
            assert!(!has_role(&AuthenticatedCaller::Anonymous, *role));
            let name = "b".parse().expect("a name");
            assert!(!has_role(&AuthenticatedCaller::Broker { node: NodeId(1), name }, *role));
        }
    }

    #[test]
    fn auditors_only_read() {
        for action in AdminAction::ALL {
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
