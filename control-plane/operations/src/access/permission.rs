//! Checks the role and the scope that the table of operations requires.
//!
//! An operation cannot read or change anything without an [`AuthorizationProof`], whichever transport the call
//! used.

use std::fmt;

use revoq_api::{AdminAction, AuthenticatedCaller, Scope, has_role};
use revoq_credentials::{Role, Selector, TenantName};
use revoq_replica::Error;

use super::scope::{check_requested, required_administrator};
use super::{AccessControl, AccessTarget};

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
    /// Authorizes an action in its declared scope. Rejects and audits a caller whose role or tenant does not
    /// allow it.
    pub(crate) fn permit<'a>(
        &self,
        caller: &'a AuthenticatedCaller,
        action: AdminAction,
    ) -> Result<AuthorizationProof<'a>, Error> {
        let reach = match action.scope() {
            Scope::Cluster | Scope::Tenant => AccessTarget::Cluster,
            Scope::Visible => AccessTarget::Visible,
            Scope::Infrastructure => AccessTarget::Infrastructure,
        };
        self.permit_on(caller, action, reach)
    }

    /// Like [`AccessControl::permit`], for the target that the request names.
    pub(crate) fn permit_on<'a>(
        &self,
        caller: &'a AuthenticatedCaller,
        action: AdminAction,
        reach: AccessTarget<'_>,
    ) -> Result<AuthorizationProof<'a>, Error> {
        self.require(caller, action, action.role(), reach, action)
    }

    /// Like [`AccessControl::permit`], for the contents of a tenant.
    pub(crate) fn permit_in<'a>(
        &self,
        caller: &'a AuthenticatedCaller,
        action: AdminAction,
        tenant: &TenantName,
    ) -> Result<AuthorizationProof<'a>, Error> {
        self.permit_on(caller, action, AccessTarget::Tenant(tenant))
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
            | Selector::DeviceTokens { tenant, .. }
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
            caller.lacks(&format!("the role {needed}"), what)
        } else if action.is_withheld_from(caller) {
            format!(
                "{what} would grant access that outlives your single sign-on; use an administrator certificate"
            )
        } else if let Some(required) = required_administrator(caller, reach) {
            caller.lacks(&required, what)
        } else {
            check_requested(caller, reach)?;
            return Ok(AuthorizationProof(caller));
        };
        let method = action.name().replace('.', "/");
        let actor = self.may_audit_rejection(caller).then(|| caller.to_string());
        self.record_refusal(actor, &method, "permission_denied", &text);
        Err(Error::Forbidden(text))
    }
}
