//! The identity of a caller.

use std::fmt;

use revoq_credentials::audit::{BROKER_ACTOR_PREFIX, CONTROL_PLANE_ACTOR};
use revoq_credentials::{
    Administrator, AdministratorName, Fingerprint, NodeId, NodeKind, NodeName, Role, TenantName,
};

/// An authenticated caller.
#[expect(missing_docs, reason = "the names say it")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthenticatedCaller {
    /// A caller without a client certificate.
    Anonymous,
    Administrator {
        name: AdministratorName,
        /// Identifies the certificate or API token. A name can be removed and issued again.
        fingerprint: Fingerprint,
        role: Role,
        /// The tenant that the administrator is restricted to; `None` for the whole cluster.
        tenant: Option<TenantName>,
        /// The tenant scope requested for this call; see [`AuthenticatedCaller::scope`].
        requested: Option<TenantName>,
    },
    /// A browser that is signed in through the identity provider.
    Person {
        name: String,
        /// The fingerprint of the session's cookie.
        session: Fingerprint,
        role: Role,
        tenant: Option<TenantName>,
        requested: Option<TenantName>,
    },
    Broker {
        node: NodeId,
        name: NodeName,
    },
    Replica {
        name: String,
        /// The requested tenant scope. A replica's certificate can also be used to administer the cluster.
        requested: Option<TenantName>,
    },
    /// A node that is joining and authenticates with a join token.
    Joining {
        kind: NodeKind,
        name: NodeName,
    },
    /// The process itself.
    Local,
}

impl AuthenticatedCaller {
    /// Sets the tenant scope that the call requested.
    pub fn limited_to(mut self, tenant: Option<TenantName>) -> AuthenticatedCaller {
        if let AuthenticatedCaller::Administrator { requested, .. }
        | AuthenticatedCaller::Person { requested, .. }
        | AuthenticatedCaller::Replica { requested, .. } = &mut self
        {
            *requested = tenant;
        }
        self
    }

    /// Returns the tenant that the call is limited to: the caller's own tenant, or else the requested tenant.
    /// `None` means the whole cluster.
    pub fn scope(&self) -> Option<&TenantName> {
        self.bound_to().or(self.requested())
    }

    /// Returns the tenant to use if a request does not name one.
    pub fn default_tenant(&self) -> TenantName {
        self.scope().cloned().unwrap_or_default()
    }

    /// The tenant that the caller's credential is restricted to.
    pub fn bound_to(&self) -> Option<&TenantName> {
        match self {
            AuthenticatedCaller::Administrator { tenant, .. }
            | AuthenticatedCaller::Person { tenant, .. } => tenant.as_ref(),
            _ => None,
        }
    }

    /// The tenant that the call requested.
    pub fn requested(&self) -> Option<&TenantName> {
        match self {
            AuthenticatedCaller::Administrator { requested, .. }
            | AuthenticatedCaller::Person { requested, .. }
            | AuthenticatedCaller::Replica { requested, .. } => requested.as_ref(),
            _ => None,
        }
    }

    /// Formats the error for a caller that lacks a required permission.
    pub fn lacks(&self, needed: &str, what: impl fmt::Display) -> String {
        format!("{what} needs {needed} and {self} is {}; ask somebody who may", self.kind())
    }

    /// Describes the kind of caller, for error messages.
    fn kind(&self) -> String {
        match self {
            AuthenticatedCaller::Anonymous => "anonymous".to_owned(),
            AuthenticatedCaller::Administrator { role, tenant: None, .. }
            | AuthenticatedCaller::Person { role, tenant: None, .. } => {
                format!("an administrator with the role {role}")
            }
            AuthenticatedCaller::Administrator { role, tenant: Some(tenant), .. }
            | AuthenticatedCaller::Person { role, tenant: Some(tenant), .. } => {
                format!("an administrator of tenant {tenant} alone, with the role {role}")
            }
            AuthenticatedCaller::Broker { .. } => "a broker node".to_owned(),
            AuthenticatedCaller::Replica { .. } => "a replica".to_owned(),
            AuthenticatedCaller::Joining { .. } => "a node that joins".to_owned(),
            AuthenticatedCaller::Local => "this replica".to_owned(),
        }
    }
}

impl From<Administrator> for AuthenticatedCaller {
    fn from(Administrator { name, fingerprint, role, tenant, .. }: Administrator) -> AuthenticatedCaller {
        AuthenticatedCaller::Administrator { name, fingerprint, role, tenant, requested: None }
    }
}

/// Formats the caller as it appears in the audit log.
impl fmt::Display for AuthenticatedCaller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AuthenticatedCaller::Anonymous => f.write_str("anonymous"),
            AuthenticatedCaller::Administrator { name, tenant: None, .. } => write!(f, "{name}"),
            AuthenticatedCaller::Administrator { name, tenant: Some(tenant), .. } => {
                write!(f, "{tenant}/{name}")
            }
            AuthenticatedCaller::Person { name, .. } => f.write_str(&person_actor(name)),
            AuthenticatedCaller::Broker { name, .. } => write!(f, "{BROKER_ACTOR_PREFIX}{name}"),
            AuthenticatedCaller::Replica { name, .. } => write!(f, "replica {name}"),
            AuthenticatedCaller::Joining { kind, name } => write!(f, "joining {kind} {name}"),
            AuthenticatedCaller::Local => f.write_str(CONTROL_PLANE_ACTOR),
        }
    }
}

/// The actor of a person in the audit log. No administrator's name has a space.
pub fn person_actor(name: &str) -> String {
    format!("sso {name}")
}

/// Whether a caller has the role `needed` or a higher one. The process itself has every role. Anyone with a
/// replica's data directory also has every role, because that directory contains all data anyway.
pub fn has_role(caller: &AuthenticatedCaller, needed: Role) -> bool {
    match caller {
        AuthenticatedCaller::Administrator { role, .. } | AuthenticatedCaller::Person { role, .. } => {
            *role <= needed
        }
        AuthenticatedCaller::Local | AuthenticatedCaller::Replica { .. } => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn somebody(role: Role) -> AuthenticatedCaller {
        let name = "otto".parse().expect("a name");
        let fingerprint = Fingerprint::of(b"otto");
        AuthenticatedCaller::Administrator { name, fingerprint, role, tenant: None, requested: None }
    }

    #[test]
    fn higher_roles_include_lower_ones_and_replicas_have_all() {
        let roles = [Role::Auditor, Role::Messenger, Role::Operator, Role::Administrator];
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
}
