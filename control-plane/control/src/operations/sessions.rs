//! Live sessions of all broker nodes.

use std::cmp::Reverse;

use revoq_credentials::query::{self, Selection};
use revoq_credentials::{Feature, Selector, TenantName};
use revoq_rows::Reader;

use super::{Asked, Operations, found_tenant};
use crate::access::{Action, Caller, Permit, Reach};
use crate::error::Error;
use crate::sessions::{FromBrokers, LiveSession, RefusedClient, SessionCount, SessionFilter};

/// The default number of sessions per response.
const LIMIT: u32 = 100;
const LIMIT_MAX: u32 = 10_000;

/// The default number of refused clients listed per broker node.
const REFUSALS: u32 = 20;
const REFUSALS_MAX: u32 = 500;

/// Selects sessions.
pub(crate) enum SessionsOf {
    Everybody,
    Selector(Asked),
    ClientId(String),
}

impl Operations {
    /// Returns up to `limit` sessions and the total count. 0 selects the default limit.
    pub(crate) async fn list_sessions(
        &self,
        caller: &Caller,
        of: SessionsOf,
        limit: u32,
    ) -> Result<(FromBrokers<LiveSession>, u64), Error> {
        let permit = self.access.permit(caller, Action::ListSessions, Reach::Visible)?;
        let filter = self.session_filter(permit, of).await?;
        let limit = self::limit(limit);
        Ok(self.plane.list_sessions(filter, limit).await)
    }

    /// Lists up to `limit` refused clients per broker node, newest first. 0 selects the default limit. A
    /// scoped call sees only clients that were identified as devices of its tenant.
    pub(crate) async fn list_refusals(
        &self,
        caller: &Caller,
        limit: u32,
    ) -> Result<FromBrokers<RefusedClient>, Error> {
        let permit = self.access.permit(caller, Action::ListRefusals, Reach::Visible)?;
        let limit = if limit == 0 { REFUSALS } else { limit.min(REFUSALS_MAX) };
        let mut refused = self.plane.refused_clients(self.existing_scope(permit).await?, limit).await;
        refused.items.sort_by_key(|client| Reverse(client.time));
        Ok(refused)
    }

    /// Ends sessions without denying their credentials.
    pub(crate) async fn disconnect_sessions(
        &self,
        caller: &Caller,
        of: SessionsOf,
    ) -> Result<FromBrokers<SessionCount>, Error> {
        let permit = self.access.permit(caller, Action::DisconnectSessions, Reach::Visible)?;
        let selected = match &of {
            SessionsOf::Everybody => {
                return Err(Error::invalid("selector", "", "give a selector or a client_id"));
            }
            SessionsOf::Selector(asked) => asked.selector.to_string(),
            SessionsOf::ClientId(client_id) => format!("client {client_id}"),
        };
        let names_tenant = matches!(&of, SessionsOf::Selector(asked) if asked.selector.tenant().is_some());
        let filter = self.session_filter(permit, of).await?;
        // The subject decides in which tenant's audit log the entry appears.
        let (subject, detail) = match permit.tenant() {
            Some(scope) if !names_tenant => (format!("tenant {scope}"), selected),
            _ => (selected, String::new()),
        };
        self.audit(permit, "session.disconnect", format!("sessions of {subject}"), detail).await?;
        let mut ended = self.plane.disconnect_sessions(filter).await;
        ended.items.retain(|count| !count.is_empty());
        Ok(ended)
    }

    /// Converts the caller's selection to a filter that a broker node can evaluate locally.
    async fn session_filter(&self, permit: Permit<'_>, of: SessionsOf) -> Result<SessionFilter, Error> {
        match (of, self.existing_scope(permit).await?) {
            (SessionsOf::Everybody, None) => Ok(SessionFilter::All),
            (SessionsOf::Everybody, Some(tenant)) => Ok(SessionFilter::Tenant(tenant.clone())),
            (SessionsOf::ClientId(client_id), None) => Ok(SessionFilter::ClientId(client_id)),
            (SessionsOf::ClientId(client_id), Some(tenant)) => {
                self.plane.expect_understood(Feature::TenantScope).await?;
                Ok(SessionFilter::TenantClient(tenant.clone(), client_id))
            }
            (SessionsOf::Selector(asked), _) => {
                let selector = self.named(permit, asked).await?.selector;
                filter(&self.read(permit).await?, &selector)
            }
        }
    }

    /// Returns the scope of the call. An unknown tenant is an error: an empty result would hide a typo.
    async fn existing_scope<'a>(&self, permit: Permit<'a>) -> Result<Option<&'a TenantName>, Error> {
        // A caller's own tenant was checked at authentication, so its queries keep working without a quorum.
        if let (Some(requested), None) = (permit.tenant(), permit.caller().bound_to()) {
            found_tenant(&self.read(permit).await?, requested)?;
        }
        Ok(permit.tenant())
    }
}

/// Applies the default and the maximum to a requested number of sessions.
pub(super) fn limit(asked: u32) -> u32 {
    if asked == 0 { LIMIT } else { asked.min(LIMIT_MAX) }
}

fn filter(reader: &dyn Reader, selector: &Selector) -> Result<SessionFilter, Error> {
    Ok(match query::select(reader, selector)? {
        Selection::Tenant(tenant) => SessionFilter::Tenant(tenant.name),
        Selection::Authority(authority) => SessionFilter::Authority(authority.tenant, authority.name),
        selection @ Selection::Credentials { .. } => SessionFilter::Credentials(selection.fingerprints()),
    })
}
