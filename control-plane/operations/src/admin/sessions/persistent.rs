//! Persistent sessions in the message log.

use std::fmt;
use std::time::Duration;

use revoq_api::AdminAction;
use revoq_consensus::StateReader;
use revoq_credentials::{DeviceName, Fingerprint, Millis, NodeId, State, TenantName};
use revoq_message_log::query::{self as log, PersistentSession, SubscriptionInfo};
use revoq_message_log::{Client, DiscardTarget, LogCommand, Position, SessionRef};
use revoq_proto::convert::{parse, parse_optional};
use revoq_proto::v1;
use revoq_proto::v1::kept_session::Subscription;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::{ReadError, Reader};
use revoq_state::query;

use crate::access::{AccessTarget, AuthorizationProof};
use crate::admin::revocation::effective_state::{self, InheritedState};
use crate::admin::token_mask::{TokenMask, masked_token};
use crate::admin::{AdminOperations, pages};

/// The maximum number of sessions per page of a search.
const SESSIONS_MAX: usize = 20;
/// The maximum number of sessions scanned per page.
pub(super) const SESSIONS_SCANNED_MAX: usize = 200_000;
/// The maximum number of queued messages counted per page.
const MESSAGES_COUNTED_MAX: usize = 100_000;
/// The maximum number of queued bytes counted per page.
const BYTES_COUNTED_MAX: u64 = 256 * 1024 * 1024;
/// The maximum number of subscriptions listed per session.
const SUBSCRIPTIONS_LISTED_MAX: usize = 100;
/// The maximum total size of the listed filters.
const FILTER_BYTES_LISTED_MAX: usize = 64 * 1024;
/// A connected client is reported as slow if a message stays unacknowledged for longer than this.
const SLOW_ACK_THRESHOLD: Duration = Duration::from_secs(2);

/// How much more of the sessions' backlogs a request may read in order to count them.
pub(crate) struct CountingBudget {
    pub(crate) messages: usize,
    pub(crate) bytes: u64,
}

impl CountingBudget {
    /// Returns one of `shares` equal parts of a page's budget.
    pub(super) fn share_of_page(shares: usize) -> CountingBudget {
        CountingBudget { messages: MESSAGES_COUNTED_MAX / shares, bytes: BYTES_COUNTED_MAX / shares as u64 }
    }
}

pub(crate) const SESSIONS_NOT_IN_LOG: &str = "this cluster keeps sessions in the memory of broker nodes, which \
    cannot list them: the metric revoq_broker_sessions_away counts them, and a client can discard its own \
    session by connecting with Clean Start";

/// A search cursor: a tenant and, optionally, the device after which to resume. Its text form is `tenant` or
/// `tenant/device`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct SessionSearchCursor {
    tenant: String,
    device: Option<String>,
}

impl From<&str> for SessionSearchCursor {
    fn from(text: &str) -> SessionSearchCursor {
        match text.split_once('/') {
            Some((tenant, device)) => {
                SessionSearchCursor { tenant: tenant.to_owned(), device: Some(device.to_owned()) }
            }
            None => SessionSearchCursor { tenant: text.to_owned(), device: None },
        }
    }
}

impl fmt::Display for SessionSearchCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.tenant)?;
        self.device.as_ref().map_or(Ok(()), |device| write!(f, "/{device}"))
    }
}

/// Linearizable reads of the credential state and of the message log.
pub(crate) struct CredentialAndMessageState {
    pub(crate) credentials: StateReader,
    pub(crate) messages: StateReader,
}

impl AdminOperations {
    /// Searches for the persistent sessions of a client identifier. Each page is read from a separate
    /// snapshot.
    pub(crate) async fn show_sessions(
        &self,
        request: v1::ShowSessionsRequest,
    ) -> Result<v1::ShowSessionsResponse, Error> {
        let tenant = parse_optional("tenant", &request.tenant)?;
        let reach = tenant.as_ref().map_or(AccessTarget::Visible, AccessTarget::Tenant);
        let permit = self.permit_on(AdminAction::ShowSessions, reach)?;
        let tenant = tenant.or_else(|| permit.tenant().cloned());
        let states = self.read_messages(permit, SESSIONS_NOT_IN_LOG).await?;
        let now = self.now();
        let mask = self.token_mask().await;
        run_blocking(move || states.search(tenant.as_ref(), &request, &mask, now)).await
    }

    /// Returns each connection's session in the message log. They share the budget for counting equally.
    pub(super) async fn stored_sessions(
        &self,
        permit: AuthorizationProof<'_>,
        connections: Vec<v1::Session>,
    ) -> Result<Vec<Option<v1::KeptSession>>, Error> {
        let is_persistent = |one: &&v1::Session| one.activity.as_ref().is_some_and(|of| of.is_persistent);
        let count = connections.iter().filter(is_persistent).count();
        if count == 0
            || query::settings(&self.read(permit).await?)?.sessions
                == revoq_credentials::SessionStorageMode::Node
        {
            return Ok(vec![None; connections.len()]);
        }
        let states = self.read_messages(permit, SESSIONS_NOT_IN_LOG).await?;
        let now = self.now();
        let mask = self.token_mask().await;
        let describe = move |one: &v1::Session| {
            let client = Client { tenant: &one.tenant, device: &one.device, id: &one.client_id };
            states.describe(&client, &mask, &mut CountingBudget::share_of_page(count), now)
        };
        run_blocking(move || connections.iter().map(describe).collect()).await
    }

    /// Ends a persistent session, discards its queued messages, and returns its last state.
    ///
    /// Fails if the client is connected, unless `disconnect` is set. With `dry_run`, nothing changes.
    pub(crate) async fn purge_session(
        &self,
        request: v1::PurgeSessionRequest,
    ) -> Result<v1::PurgeSessionResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let permit = self.permit_in(AdminAction::PurgeSession, &tenant)?;
        let session = self.persistent_session(permit, &request, request.session).await?;
        let what = match request.device.is_empty() {
            true => "persistent session without a `device`, of client",
            false => "persistent session of client",
        };
        let missing = || Error::NotFound { what: what.into(), value: request.client_id.clone() };
        let session = session.ok_or_else(missing)?;
        if is_connected(&session) && !request.disconnect {
            return Err(in_use(&session));
        }
        let response = |session| v1::PurgeSessionResponse { session: Some(session), time_ms: self.now().0 };
        if request.dry_run {
            return Ok(response(session));
        }
        let real_id = self.real_id(permit, &request).await?;
        self.audit_purge(permit, &session).await?;
        let number = Position(session.session);
        let disconnects = request.disconnect;
        let client = Client { id: &real_id, ..client(&request) };
        self.discard(&DiscardTarget::Session { client, number, disconnects }).await?;
        // Report an unknown outcome: a caller that is told that nothing happened would retry.
        let unknown = |error| {
            let text = format!("the session may have ended, but: {error}");
            Error::Consensus(revoq_consensus::Error::Unknown(text))
        };
        match self.persistent_session(permit, &request, number.0).await.map_err(unknown)? {
            Some(left) => Err(in_use(&left)),
            None => Ok(response(session)),
        }
    }

    /// Returns the client's session if it has this `number`. 0 matches the client's current session.
    async fn persistent_session(
        &self,
        permit: AuthorizationProof<'_>,
        request: &v1::PurgeSessionRequest,
        number: u64,
    ) -> Result<Option<v1::KeptSession>, Error> {
        let states = self.read_messages(permit, SESSIONS_NOT_IN_LOG).await?;
        let now = self.now();
        let request = request.clone();
        let mask = self.token_mask().await;
        let found = run_blocking(move || {
            states.describe(&client(&request), &mask, &mut CountingBudget::share_of_page(1), now)
        });
        Ok(found.await?.filter(|found| number == 0 || found.session == number))
    }

    async fn real_id(
        &self,
        permit: AuthorizationProof<'_>,
        request: &v1::PurgeSessionRequest,
    ) -> Result<String, Error> {
        let states = self.read_messages(permit, SESSIONS_NOT_IN_LOG).await?;
        let request = request.clone();
        let mask = self.token_mask().await;
        run_blocking(move || Ok(mask.real_id(&states, &client(&request))?)).await
    }

    async fn audit_purge(
        &self,
        permit: AuthorizationProof<'_>,
        session: &v1::KeptSession,
    ) -> Result<(), Error> {
        let v1::KeptSession { tenant, device, client_id, messages, .. } = session;
        let subject = match device.as_str() {
            "" => format!("sessions of tenant {tenant}"),
            device => format!("sessions of device {tenant}/{device}"),
        };
        let at_least = if session.has_more { "at least " } else { "" };
        let detail = format!("client {client_id}, with {at_least}{messages} waiting messages");
        self.without_change_rate()
            .audit(permit, "session.purge", subject, Some(&tenant.parse()?), detail)
            .await
    }

    /// Reads both logs for an authorized caller. `no_log_error` is the error text for a cluster that has no
    /// message log.
    pub(crate) async fn read_messages(
        &self,
        permit: AuthorizationProof<'_>,
        no_log_error: &str,
    ) -> Result<CredentialAndMessageState, Error> {
        let credentials = self.read(permit).await?;
        if query::message_log_bootstrap_replica(&credentials)?.is_none() {
            return Err(Error::Precondition(no_log_error.to_owned()));
        }
        let group = self.messages.serving()?;
        group.read_barrier().await?;
        // A group that has stopped on a fault may have incorrect state.
        group.fault().map_or(Ok(()), Err)?;
        Ok(CredentialAndMessageState { credentials, messages: group.reader()? })
    }

    pub(crate) async fn discard(&self, what: &DiscardTarget<'_>) -> Result<(), Error> {
        self.propose_to_log(&LogCommand::Discard(what.clone())).await
    }

    /// Proposes a command as a separate entry of the message log. Returns once the leader has applied it.
    pub(crate) async fn propose_to_log(&self, command: &LogCommand<'_>) -> Result<(), Error> {
        self.messages.propose(self.state.clock.stamp().0, command).await
    }
}

fn client(request: &v1::PurgeSessionRequest) -> Client<'_> {
    Client { tenant: &request.tenant, device: &request.device, id: &request.client_id }
}

fn is_connected(session: &v1::KeptSession) -> bool {
    !session.node_name.is_empty()
}

fn in_use(session: &v1::KeptSession) -> Error {
    let node = if is_connected(session) { &session.node_name } else { "a broker node" };
    Error::Precondition(format!(
        "client {} is connected to {node} and is using the session: add --disconnect (REST: disconnect=true)",
        revoq_api::shortened(&session.client_id)
    ))
}

impl CredentialAndMessageState {
    /// Searches one tenant, or all of them.
    fn search(
        &self,
        tenant: Option<&TenantName>,
        criteria: &v1::ShowSessionsRequest,
        mask: &TokenMask,
        now: Millis,
    ) -> Result<v1::ShowSessionsResponse, Error> {
        let mut found = v1::ShowSessionsResponse { time_ms: now.0, ..Default::default() };
        // An empty token precedes every tenant.
        let from = SessionSearchCursor::from(criteria.page_token.as_str());
        let mut scan_budget = SESSIONS_SCANNED_MAX;
        let mut counted = CountingBudget::share_of_page(1);
        let tenants = match tenant {
            Some(tenant) => vec![tenant.to_string()],
            None => log::tenants(&self.messages)?,
        };
        let token = masked_token(&self.credentials, &criteria.client_id)?;
        for tenant in tenants.into_iter().filter(|tenant| *tenant >= from.tenant) {
            let room = SESSIONS_MAX - found.sessions.len();
            if scan_budget == 0 || room == 0 {
                found.next_page_token = SessionSearchCursor { tenant, device: None }.to_string();
                break;
            }
            let after = from.device.as_deref().filter(|_| from.tenant == tenant);
            let owner = token.as_ref().filter(|token| token.tenant.as_str() == tenant);
            let (devices, next) =
                match criteria.device.clone().or_else(|| owner.map(|token| token.device.to_string())) {
                    Some(device) => (vec![device], None),
                    None => log::devices_with_client_id(
                        &self.messages,
                        &tenant,
                        &criteria.client_id,
                        after,
                        room,
                        &mut scan_budget,
                    )?,
                };
            for device in devices {
                let client = Client { tenant: &tenant, device: &device, id: &criteria.client_id };
                found.sessions.extend(self.describe(&client, mask, &mut counted, now)?);
            }
            if next.is_some() {
                found.next_page_token = SessionSearchCursor { tenant, device: next }.to_string();
                break;
            }
        }
        Ok(found)
    }

    /// Describes a client's session, without tokens. The client's ID may be masked.
    pub(crate) fn describe(
        &self,
        client: &Client<'_>,
        mask: &TokenMask,
        budget: &mut CountingBudget,
        now: Millis,
    ) -> Result<Option<v1::KeptSession>, Error> {
        let id = mask.real_id(self, client)?;
        let client = &Client { id: &id, ..*client };
        let Some(stored) = log::persistent_session(&self.messages, client)? else { return Ok(None) };
        let session = SessionRef { tenant: client.tenant, number: stored.number };
        let backlog = log::backlog(&self.messages, session, budget.messages, budget.bytes)?;
        budget.messages =
            budget.messages.saturating_sub(usize::try_from(backlog.messages).unwrap_or(usize::MAX));
        budget.bytes = budget.bytes.saturating_sub(backlog.bytes);
        let node = stored.holder.map(|holder| self.node(holder.node)).transpose()?;
        let blocking_denial = blocking_denial(&self.credentials, client, &stored)?;
        let waited_ms = backlog.oldest.map_or(0, |oldest| now.0.saturating_sub(oldest));
        let mut subscriptions = log::subscription_infos(&self.messages, client.tenant, stored.number)?;
        let subscriptions_count = subscriptions.len();
        shorten(&mut subscriptions);
        let why = backlog_reason(blocking_denial, node.is_none(), Duration::from_millis(waited_ms));
        let drops = log::drops(&self.messages, client.tenant, stored.number)?;
        let (node, node_name) = node.unwrap_or_default();
        let subscription = |SubscriptionInfo { filter, qos, .. }| Subscription {
            filter: mask.topic(&filter),
            qos: qos.into(),
        };
        Ok(Some(v1::KeptSession {
            tenant: client.tenant.to_owned(),
            device: client.device.to_owned(),
            client_id: mask.shown_id(self, client)?,
            session: stored.number.0,
            node,
            node_name,
            away_ms: stored.offline_since.unwrap_or_default(),
            ends_ms: stored.expires_at.unwrap_or_default(),
            subscriptions: subscriptions.into_iter().map(subscription).collect(),
            subscriptions_count: u32::try_from(subscriptions_count).unwrap_or(u32::MAX),
            messages: backlog.messages,
            bytes: backlog.bytes,
            has_more: backlog.has_more,
            oldest_ms: backlog.oldest.unwrap_or_default(),
            why,
            evicted: drops.evicted,
            rejected: drops.rejected,
        }))
    }

    fn node(&self, number: u64) -> Result<(u64, String), ReadError> {
        let node = query::node(&self.credentials, NodeId(number))?;
        Ok((number, node.map_or_else(|| format!("node {number}"), |node| node.name.to_string())))
    }

    /// The log position up to which a search for retained messages in this state is complete.
    pub(crate) fn end_position(&self) -> Position {
        Position::end_of(self.messages.applied())
    }
}

/// Truncates the subscriptions to the listing limits.
fn shorten(subscriptions: &mut Vec<SubscriptionInfo>) {
    subscriptions.truncate(SUBSCRIPTIONS_LISTED_MAX);
    pages::truncate_to_bytes(subscriptions, FILTER_BYTES_LISTED_MAX, |subscribed| subscribed.filter.len());
}

/// Returns the tenant, device, authority or credential that blocks the session's client, and its state.
fn blocking_denial(
    state: &dyn Reader,
    client: &Client<'_>,
    stored: &PersistentSession,
) -> Result<Option<InheritedState>, ReadError> {
    let Ok(name) = client.tenant.parse::<TenantName>() else { return Ok(None) };
    let tenant = query::tenant(state, &name)?.map_or(State::Deleted, |tenant| tenant.status.state);
    if tenant.is_denied() {
        return Ok(Some(InheritedState::new(format!("tenant {name}"), tenant)));
    }
    if let Ok(device) = client.device.parse::<DeviceName>() {
        let state = query::device(state, &name, &device)?.map_or(State::Deleted, |row| row.status.state);
        if state.is_denied() {
            return Ok(Some(InheritedState::new(format!("device {name}/{device}"), state)));
        }
    }
    for fingerprint in &stored.fingerprints {
        // Revoked credentials are ignored: the device has a replacement, or the session would have ended.
        if let Some(what) = suspended(state, &Fingerprint(fingerprint.0))? {
            return Ok(Some(InheritedState::new(what, State::Suspended)));
        }
    }
    Ok(None)
}

/// Names the credential, or its authority, if either is suspended.
fn suspended(state: &dyn Reader, fingerprint: &Fingerprint) -> Result<Option<String>, ReadError> {
    let (what, own) = if let Some(certificate) = query::certificate_by_fingerprint(state, fingerprint)? {
        let seen =
            effective_state::certificate(state, &mut query::AdmissionEvaluator::new(state)?, certificate)?;
        if let Some(InheritedState { source, state: State::Suspended }) = seen.denied_by {
            return Ok(Some(source));
        }
        (format!("certificate {}", seen.item.id), seen.item.status.state)
    } else if let Some(password) = query::password_by_fingerprint(state, fingerprint)? {
        (format!("password {}/{}", password.tenant, password.username), password.status.state)
    } else if let Some(token) = query::token(state, fingerprint)? {
        (format!("token {}", token.id()), token.status.state)
    } else {
        return Ok(None);
    };
    Ok((own == State::Suspended).then_some(what))
}

fn backlog_reason(blocking_denial: Option<InheritedState>, is_offline: bool, waited: Duration) -> String {
    match blocking_denial {
        Some(InheritedState { source, state: State::Suspended }) => {
            format!("{source} is suspended: the client cannot connect until you reactivate it")
        }
        Some(InheritedState { source, state }) => {
            format!("{source} is {state}: the client can no longer connect")
        }
        None if is_offline => "the client is offline".to_owned(),
        None if waited > SLOW_ACK_THRESHOLD => {
            "the client is connected but slow to acknowledge messages".to_owned()
        }
        None => "the client is connected and the messages are in flight".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_round_trips_through_its_text_form() {
        for text in ["acme", "acme/", "acme/pump-7"] {
            assert_eq!(SessionSearchCursor::from(text).to_string(), text);
        }
        assert_ne!(
            SessionSearchCursor::from("acme"),
            SessionSearchCursor::from("acme/"),
            "clients without a device come first"
        );
    }

    #[test]
    fn listed_subscriptions_are_limited_by_count_and_size() {
        let of = |len: usize| SubscriptionInfo { filter: "x".repeat(len), qos: 1, is_mapped: false };
        for (all, shown) in [(vec![of(1); 101], 100), (vec![of(40_000); 3], 1), (vec![of(65_535)], 1)] {
            let mut subscriptions = all;
            shorten(&mut subscriptions);
            assert_eq!(subscriptions.len(), shown);
        }
    }

    #[test]
    fn the_reason_for_a_backlog_is_explained() {
        let device = |state| Some(InheritedState::new("device default/pump".to_owned(), state));
        let long = Duration::from_secs(60);
        for (blocking_denial, is_offline, waited, expected) in [
            (device(State::Suspended), true, long, "device default/pump is suspended: "),
            (device(State::Revoked), true, long, "can no longer connect"),
            (None, true, long, "the client is offline"),
            (None, false, long, "slow"),
            (None, false, Duration::ZERO, "in flight"),
        ] {
            let text = backlog_reason(blocking_denial, is_offline, waited);
            assert!(text.contains(expected), "{text}");
        }
    }
}
