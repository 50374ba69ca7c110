//! Live sessions of all broker nodes.

mod offline;
pub(super) mod persistent;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use revoq_api::{AdminAction, InspectedClients, Traffic};
use revoq_credentials::ids::PageToken;
use revoq_credentials::{Cause, Selector, TenantName};
use revoq_proto::v1;
use revoq_proto::v1::SessionOrder;
use revoq_replica::Error;
use revoq_replica::brokers::sessions::{BrokerResponses, SessionFilter};
use revoq_rows::Reader;
use revoq_state::query::{self, SelectorMatches};

use super::certificates::serials::parse_selector;
use super::{AdminOperations, PageRequest, RequestedSelector, ensure_tenant_exists, pages};
use crate::access::AuthorizationProof;

/// The default number of sessions per response.
const LIMIT_DEFAULT: u32 = 100;
const LIMIT_MAX: u32 = 10_000;

/// The default number of refused clients listed per broker node.
const REFUSALS_DEFAULT: u32 = 20;
const REFUSALS_MAX: u32 = 500;

/// Selects sessions.
enum SessionSelection {
    All,
    Selector(RequestedSelector),
    ClientId(String),
}

impl AdminOperations {
    pub(super) async fn list_sessions(
        &self,
        request: v1::ListSessionsRequest,
    ) -> Result<v1::ListSessionsResponse, Error> {
        let selection = parse_selection(request.selector, request.client_id)?;
        let after = PageRequest::parse(0, &request.page_token)?.token.map_or_default(|token| token.0);
        let permit = self.permit(AdminAction::ListSessions)?;
        let filter = self.session_filter(permit, selection).await?;
        Ok(self.session_page(filter, after, request.limit).await)
    }

    /// Returns up to `limit` sessions and the total count. 0 selects the default limit.
    pub(super) async fn matching_sessions(
        &self,
        filter: SessionFilter,
        limit: u32,
    ) -> v1::ListSessionsResponse {
        v1::ListSessionsResponse {
            next_page_token: String::new(),
            ..self.session_page(filter, Vec::new(), limit).await
        }
    }

    async fn session_page(
        &self,
        filter: SessionFilter,
        after: Vec<u8>,
        limit: u32,
    ) -> v1::ListSessionsResponse {
        let limit = if limit == 0 { LIMIT_DEFAULT } else { limit.min(LIMIT_MAX) };
        let page = v1::SessionPageQuery { after: after.into(), ..Default::default() };
        // The extra session shows whether another page follows.
        let mut listed = self.brokers.session_page(filter, page, limit + 1).await;
        let found = listed.sessions.len();
        listed.sessions.truncate(limit as usize);
        let sessions = pages::truncate_to_fit(listed.sessions);
        let last = sessions.last().filter(|_| found > sessions.len());
        let next_page_token =
            pages::next_page_token(last.map(|last| PageToken(SessionOrder::Connection.position(last))));
        v1::ListSessionsResponse { sessions, next_page_token, ..listed }
    }

    /// Lists up to `limit` refused clients per broker node, newest first. 0 selects the default limit. A
    /// scoped call sees only clients that were identified as devices of its tenant.
    pub(super) async fn list_refusals(
        &self,
        request: v1::ListRefusalsRequest,
    ) -> Result<v1::ListRefusalsResponse, Error> {
        let v1::ListRefusalsRequest { limit } = request;
        let permit = self.permit(AdminAction::ListRefusals)?;
        let limit = if limit == 0 { REFUSALS_DEFAULT } else { limit.min(REFUSALS_MAX) };
        let mut refused = self.brokers.refused_clients(self.existing_scope(permit).await?, limit).await;
        // The list must work without a quorum.
        let reader = self.state.stale_read()?;
        for refusal in &mut refused.items {
            refusal.is_resolved = is_decided(&reader, refusal)?;
        }
        Ok(newest_refusals(refused))
    }

    /// Returns the connected clients that are furthest behind. Works without the message log.
    pub(super) async fn inspect_clients(&self, client_id: &str) -> Result<InspectedClients, Error> {
        let permit = self.permit(AdminAction::ListSessions)?;
        let filter = self.session_filter(permit, parse_selection(None, client_id.to_owned())?).await?;
        let page = v1::SessionPageQuery { order: SessionOrder::Queue.into(), ..Default::default() };
        let found = self.brokers.inspect_sessions(filter, page, LIMIT_DEFAULT).await;
        Ok(self.with_stored_sessions(permit, found).await)
    }

    /// Returns a page of the connected clients that contain `text`. Works without the message log.
    pub(super) async fn search_clients(
        &self,
        text: &str,
        order: SessionOrder,
        page_token: &str,
    ) -> Result<InspectedClients, Error> {
        let after = PageRequest::parse(0, page_token)?.token.map_or_default(|token| token.0);
        let permit = self.permit(AdminAction::ListSessions)?;
        let filter = self.session_filter(permit, SessionSelection::All).await?;
        let page =
            v1::SessionPageQuery { text: text.to_lowercase(), order: order.into(), after: after.into() };
        // The extra session shows whether another page follows.
        let mut found = self.brokers.inspect_sessions(filter, page, LIMIT_DEFAULT + 1).await;
        let has_more = found.sessions.len() > LIMIT_DEFAULT as usize && order != SessionOrder::Queue;
        found.sessions.truncate(LIMIT_DEFAULT as usize);
        let next = found.sessions.last().filter(|_| has_more).map(|last| PageToken(order.position(last)));
        let clients = self.with_stored_sessions(permit, found).await;
        Ok(InspectedClients { next_page_token: pages::next_page_token(next), ..clients })
    }

    async fn with_stored_sessions(
        &self,
        permit: AuthorizationProof<'_>,
        found: v1::ListSessionsResponse,
    ) -> InspectedClients {
        let v1::ListSessionsResponse { sessions, total, missing, .. } = found;
        let stored = self.stored_sessions(permit, sessions.clone()).await;
        let is_log_missing = stored.is_err();
        let stored = stored.unwrap_or_else(|_| vec![None; sessions.len()]);
        InspectedClients {
            clients: sessions.into_iter().zip(stored).collect(),
            total,
            missing,
            is_log_missing,
            next_page_token: String::new(),
        }
    }

    pub(super) async fn traffic(&self) -> Result<Traffic, Error> {
        let permit = self.permit(AdminAction::ListSessions)?;
        let scope = self.existing_scope(permit).await?;
        let traffic = self.brokers.traffic(scope).await;
        let quota_drops = self.messages.recent_drops(self.now().0, scope.map(TenantName::as_str));
        Ok(Traffic { samples: traffic.items, quota_drops, missing: traffic.missing })
    }

    /// Ends sessions without denying their credentials.
    pub(super) async fn disconnect_sessions(
        &self,
        request: v1::DisconnectSessionsRequest,
    ) -> Result<v1::DisconnectSessionsResponse, Error> {
        let selection = parse_selection(request.selector, request.client_id)?;
        let permit = self.permit(AdminAction::DisconnectSessions)?;
        let selected = match &selection {
            SessionSelection::All => {
                return Err(Error::invalid("selector", "", "give a selector or a client_id"));
            }
            SessionSelection::Selector(requested) => requested.selector.to_string(),
            SessionSelection::ClientId(client_id) => format!("client {client_id}"),
        };
        let named = match &selection {
            SessionSelection::Selector(requested) => requested.selector.tenant().cloned(),
            _ => None,
        };
        let filter = self.session_filter(permit, selection).await?;
        let (subject, detail) = match permit.tenant() {
            Some(scope) if named.is_none() => (format!("tenant {scope}"), selected),
            _ => (selected, String::new()),
        };
        self.audit(
            permit,
            "session.disconnect",
            format!("sessions of {subject}"),
            named.as_ref().or(permit.tenant()),
            detail,
        )
        .await?;
        let mut ended = self.brokers.disconnect_sessions(filter).await;
        ended.items.retain(has_sessions);
        Ok(v1::DisconnectSessionsResponse { sessions: ended.items, missing: ended.missing })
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
                Ok(SessionFilter::TenantClient(tenant.clone(), client_id))
            }
            (SessionSelection::Selector(requested), _) => {
                let selector = self.resolve_selector(permit, requested).await?.selector;
                filter(&self.read(permit).await?, &selector)
            }
        }
    }

    /// Returns the scope of the call. An unknown tenant is an error: an empty result would hide a typo.
    pub(super) async fn existing_scope<'a>(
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

fn filter(reader: &dyn Reader, selector: &Selector) -> Result<SessionFilter, Error> {
    Ok(match query::select(reader, selector)? {
        SelectorMatches::Tenant(tenant) => SessionFilter::Tenant(tenant.name),
        SelectorMatches::Authority(authority) => SessionFilter::Authority(authority.tenant, authority.name),
        selection @ SelectorMatches::Credentials { .. } => {
            SessionFilter::Credentials(selection.fingerprints())
        }
    })
}

/// Returns whether a refusal was for a pending approval that has been granted or denied since.
fn is_decided(reader: &dyn Reader, refusal: &v1::Refusal) -> Result<bool, Error> {
    let Cause::AwaitingApproval { certificate: Some(id) } = refusal.known_cause() else {
        return Ok(false);
    };
    let Some(certificate) = query::certificate_by_id(reader, &id)? else { return Ok(true) };
    Ok(!query::awaits_approval(reader, &certificate)?)
}

/// Returns the refusals that fit in a response. A node with refusals that do not fit counts as missing.
fn newest_refusals(
    BrokerResponses { mut items, missing }: BrokerResponses<v1::Refusal>,
) -> v1::ListRefusalsResponse {
    items.sort_by_key(|client| Reverse(client.time_ms));
    let nodes: Vec<_> = items.iter().map(|refusal| refusal.node_name.clone()).collect();
    let refusals = pages::truncate_to_fit(items);
    let missing: BTreeSet<_> = nodes.into_iter().skip(refusals.len()).chain(missing).collect();
    v1::ListRefusalsResponse { refusals, missing: missing.into_iter().collect() }
}

fn parse_selection(selector: Option<v1::Selector>, client_id: String) -> Result<SessionSelection, Error> {
    match (selector, client_id.as_str()) {
        (None, "") => Ok(SessionSelection::All),
        (None, text) if text.contains('\0') => {
            Err(Error::invalid("client_id", text, "a client ID cannot contain U+0000"))
        }
        (None, _) => Ok(SessionSelection::ClientId(client_id)),
        (Some(selector), "") => Ok(SessionSelection::Selector(parse_selector(selector)?)),
        (Some(_), _) => {
            Err(Error::invalid("client_id", client_id, "give a selector or a client_id, not both"))
        }
    }
}

pub(super) fn has_sessions(count: &v1::SessionCount) -> bool {
    count.sessions > 0 || count.away > 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_whose_refusals_do_not_fit_are_reported() {
        let refusal = |time_ms: u64| v1::Refusal {
            time_ms,
            node_name: format!("b{}", time_ms / 500),
            client_id: "c".repeat(1_000),
            ..Default::default()
        };
        for (count, expected) in [(3_000, &["silent"][..]), (4_000, &["b0", "b1", "silent"][..])] {
            let items = (0..count).map(refusal).collect();
            let missing = vec!["silent".to_owned()];
            assert_eq!(newest_refusals(BrokerResponses { items, missing }).missing, expected);
        }
    }
}
