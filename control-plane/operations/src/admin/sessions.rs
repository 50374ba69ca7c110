//! Live sessions of all broker nodes.

use std::cmp::Reverse;

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::query::SelectorMatches;
use revoq_credentials::{Feature, Selector, TenantName, query};
use revoq_replica::Error;
use revoq_replica::brokers::sessions::{
    BrokerResponses, LiveSession, RefusedClient, SessionCount, SessionFilter,
};
use revoq_rows::Reader;

use super::{AdminOperations, RequestedSelector, ensure_tenant_exists};
use crate::access::AuthorizationProof;

/// The default number of sessions per response.
const LIMIT_DEFAULT: u32 = 100;
const LIMIT_MAX: u32 = 10_000;

/// The default number of refused clients listed per broker node.
const REFUSALS_DEFAULT: u32 = 20;
const REFUSALS_MAX: u32 = 500;

/// Selects sessions.
pub(crate) enum SessionSelection {
    All,
    Selector(RequestedSelector),
    ClientId(String),
}

impl AdminOperations {
    /// Returns up to `limit` sessions and the total count. 0 selects the default limit.
    pub(crate) async fn list_sessions(
        &self,
        caller: &AuthenticatedCaller,
        selection: SessionSelection,
        limit: u32,
    ) -> Result<(BrokerResponses<LiveSession>, u64), Error> {
        let permit = self.access.permit(caller, AdminAction::ListSessions)?;
        let filter = self.session_filter(permit, selection).await?;
        let limit = self::limit(limit);
        Ok(self.brokers.list_sessions(filter, limit).await)
    }

    /// Lists up to `limit` refused clients per broker node, newest first. 0 selects the default limit. A
    /// scoped call sees only clients that were identified as devices of its tenant.
    pub(crate) async fn list_refusals(
        &self,
        caller: &AuthenticatedCaller,
        limit: u32,
    ) -> Result<BrokerResponses<RefusedClient>, Error> {
        let permit = self.access.permit(caller, AdminAction::ListRefusals)?;
        let limit = if limit == 0 { REFUSALS_DEFAULT } else { limit.min(REFUSALS_MAX) };
        let mut refused = self.brokers.refused_clients(self.existing_scope(permit).await?, limit).await;
        refused.items.sort_by_key(|client| Reverse(client.time));
        Ok(refused)
    }

    /// Ends sessions without denying their credentials.
    pub(crate) async fn disconnect_sessions(
        &self,
        caller: &AuthenticatedCaller,
        selection: SessionSelection,
    ) -> Result<BrokerResponses<SessionCount>, Error> {
        let permit = self.access.permit(caller, AdminAction::DisconnectSessions)?;
        let selected = match &selection {
            SessionSelection::All => {
                return Err(Error::invalid("selector", "", "give a selector or a client_id"));
            }
            SessionSelection::Selector(requested) => requested.selector.to_string(),
            SessionSelection::ClientId(client_id) => format!("client {client_id}"),
        };
        let names_tenant = matches!(&selection, SessionSelection::Selector(requested) if requested.selector.tenant().is_some());
        let filter = self.session_filter(permit, selection).await?;
        // The subject decides in which tenant's audit log the entry appears.
        let (subject, detail) = match permit.tenant() {
            Some(scope) if !names_tenant => (format!("tenant {scope}"), selected),
            _ => (selected, String::new()),
        };
        self.audit(permit, "session.disconnect", format!("sessions of {subject}"), detail).await?;
        let mut ended = self.brokers.disconnect_sessions(filter).await;
        ended.items.retain(|count| !count.is_empty());
        Ok(ended)
    }

    /// Converts the caller's selection to a filter that a broker node can evaluate locally.
    async fn session_filter(
        &self,
        permit: AuthorizationProof<'_>,
        selection: SessionSelection,
    ) -> Result<SessionFilter, Error> {
        match (selection, self.existing_scope(permit).await?) {
            (SessionSelection::All, None) => Ok(SessionFilter::All),
            (SessionSelection::All, Some(tenant)) => Ok(SessionFilter::Tenant(tenant.clone())),
            (SessionSelection::ClientId(client_id), None) => Ok(SessionFilter::ClientId(client_id)),
            (SessionSelection::ClientId(client_id), Some(tenant)) => {
                self.cluster.require_feature_for_query(Feature::TenantScope).await?;
                Ok(SessionFilter::TenantClient(tenant.clone(), client_id))
            }
            (SessionSelection::Selector(requested), _) => {
                let selector = self.resolve_selector(permit, requested).await?.selector;
                filter(&self.read(permit).await?, &selector)
            }
        }
    }

    /// Returns the scope of the call. An unknown tenant is an error: an empty result would hide a typo.
    async fn existing_scope<'a>(
        &self,
        permit: AuthorizationProof<'a>,
    ) -> Result<Option<&'a TenantName>, Error> {
        // A caller's own tenant was checked at authentication, so its queries keep working without a quorum.
        if let (Some(requested), None) = (permit.tenant(), permit.caller().bound_to()) {
            ensure_tenant_exists(&self.read(permit).await?, requested)?;
        }
        Ok(permit.tenant())
    }
}

/// Applies the default and the maximum to a requested number of sessions.
pub(super) fn limit(requested: u32) -> u32 {
    if requested == 0 { LIMIT_DEFAULT } else { requested.min(LIMIT_MAX) }
}

fn filter(reader: &dyn Reader, selector: &Selector) -> Result<SessionFilter, Error> {
    Ok(match query::select(reader, selector)? {
        SelectorMatches::Tenant(tenant) => SessionFilter::Tenant(tenant.name),
        SelectorMatches::Authority(authority) => SessionFilter::Authority(authority.tenant, authority.name),
        selection @ SelectorMatches::Credentials { .. } => {
            SessionFilter::Credentials(selection.fingerprints())
        }
    })
}
