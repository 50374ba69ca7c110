//! Persistent sessions in the message log.

use std::fmt;
use std::time::Duration;

use revoq_consensus::StateReader;
use revoq_credentials::{DeviceName, Fingerprint, Millis, NodeId, State, TenantName, query};
use revoq_message_log::query::{self as log, Backlog, Drops, Kept, Subscribed};
use revoq_message_log::{Batch, Client, Command, Discard, Entry, Limits, Position};
use revoq_rows::{ReadError, Reader};

use super::{Operations, pages, seen};
use crate::access::{Action, Caller, Permit, Reach};
use crate::blocking::off_the_workers;
use crate::error::Error;

/// The maximum number of sessions per page of a search.
const SESSIONS_MAX: usize = 20;
/// The maximum number of sessions scanned per page.
const LOOKS: usize = 200_000;
/// The maximum number of queued messages counted per page.
const MESSAGES_COUNTED: usize = 100_000;
/// The maximum number of queued bytes counted per page.
const BYTES_COUNTED: u64 = 256 * 1024 * 1024;
/// The maximum number of subscriptions listed per session.
const SUBSCRIPTIONS_SHOWN: usize = 100;
/// The maximum total size of the listed filters.
const FILTER_BYTES_SHOWN: usize = 64 * 1024;
/// A connected client is reported as slow if a message stays unacknowledged for longer than this.
const SLOW: Duration = Duration::from_secs(2);

/// The limits in an entry with an administrator's command. They apply only until quotas are in force. Such an
/// entry publishes at most one will.
const NO_LIMITS: Limits = Limits {
    queue_messages: u64::MAX,
    queue_bytes: u64::MAX,
    retained_messages: u64::MAX,
    retained_bytes: u64::MAX,
    sessions: u64::MAX,
};

pub(super) const NOT_IN_THE_LOG: &str = "this cluster keeps sessions in the memory of broker nodes, which \
    cannot list them: the metric revoq_broker_sessions_away counts them, and a client can discard its own \
    session by connecting with Clean Start";

/// The criteria of a search for persistent sessions.
pub(crate) struct SoughtSessions {
    pub(crate) client_id: String,
    /// `None` searches every tenant that the caller may see.
    pub(crate) tenant: Option<TenantName>,
    /// `None` searches every device. An empty name selects anonymous clients.
    pub(crate) device: Option<String>,
    /// The cursor at which the search resumes.
    pub(crate) from: Option<Place>,
}

/// A search cursor: a tenant and, optionally, the device after which to resume. Its text form is `tenant` or
/// `tenant/device`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Place {
    tenant: String,
    device: Option<String>,
}

impl From<&str> for Place {
    fn from(text: &str) -> Place {
        match text.split_once('/') {
            Some((tenant, device)) => Place { tenant: tenant.to_owned(), device: Some(device.to_owned()) },
            None => Place { tenant: text.to_owned(), device: None },
        }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.tenant)?;
        self.device.as_ref().map_or(Ok(()), |device| write!(f, "/{device}"))
    }
}

/// A page of search results.
#[derive(Default)]
pub(crate) struct FoundSessions {
    pub(crate) sessions: Vec<KeptSession>,
    /// `None` on the last page.
    pub(crate) next: Option<Place>,
}

/// Identifies a persistent session.
pub(crate) struct NamedSession {
    pub(crate) tenant: TenantName,
    /// Empty for an anonymous client.
    pub(crate) device: String,
    pub(crate) client_id: String,
    /// The session number. 0 matches the client's current session.
    pub(crate) number: u64,
}

impl NamedSession {
    fn client(&self) -> Client<'_> {
        Client { tenant: self.tenant.as_str(), device: &self.device, id: &self.client_id }
    }
}

/// A persistent session and its backlog.
pub(crate) struct KeptSession {
    pub(crate) tenant: String,
    pub(crate) device: String,
    pub(crate) client_id: String,
    pub(crate) kept: Kept,
    /// The id and name of the broker node that the client is connected to.
    pub(crate) node: Option<(u64, String)>,
    /// Truncated to the listing limits.
    pub(crate) subscriptions: Vec<Subscribed>,
    pub(crate) subscriptions_count: usize,
    pub(crate) backlog: Backlog,
    pub(crate) drops: Drops,
    /// A sentence that explains why the messages are still queued.
    pub(crate) why: String,
}

/// Linearizable reads of the credential state and of the message log.
pub(super) struct States {
    pub(super) credentials: StateReader,
    pub(super) messages: StateReader,
}

impl Operations {
    /// Searches for the persistent sessions of a client identifier. Each page is read from a separate
    /// snapshot.
    pub(crate) async fn find_kept_sessions(
        &self,
        caller: &Caller,
        sought: SoughtSessions,
    ) -> Result<FoundSessions, Error> {
        let reach = sought.tenant.as_ref().map_or(Reach::Visible, Reach::Tenant);
        let permit = self.access.permit(caller, Action::ShowSessions, reach)?;
        let tenant = sought.tenant.clone().or_else(|| permit.tenant().cloned());
        let (states, now) = (self.read_messages(permit, NOT_IN_THE_LOG).await?, self.now());
        off_the_workers(move || states.search(&SoughtSessions { tenant, ..sought }, now)).await
    }

    /// Ends a persistent session, discards its queued messages, and returns its last state.
    ///
    /// Fails if the client is connected, unless `disconnects` is set. With `dry_run`, nothing changes.
    pub(crate) async fn purge_session(
        &self,
        caller: &Caller,
        named: NamedSession,
        disconnects: bool,
        dry_run: bool,
    ) -> Result<KeptSession, Error> {
        let permit = self.access.permit(caller, Action::PurgeSession, Reach::Tenant(&named.tenant))?;
        let session = self.kept_session(permit, &named).await?;
        let missing =
            || Error::NotFound { what: "persistent session of client", value: named.client_id.clone() };
        let session = session.ok_or_else(missing)?;
        if let Some((_, node)) = &session.node
            && !disconnects
        {
            return Err(in_use(&named, node));
        }
        if dry_run {
            return Ok(session);
        }
        self.audit_purge(permit, &named, &session).await?;
        let number = session.kept.number;
        self.discard(&Discard::Session { client: named.client(), number, disconnects }).await?;
        // Report an unknown outcome: a caller that is told that nothing happened would retry.
        let unknown = |error| {
            let text = format!("the session may have ended, but: {error}");
            Error::Consensus(revoq_consensus::Error::Unknown(text))
        };
        let named = NamedSession { number: number.0, ..named };
        match self.kept_session(permit, &named).await.map_err(unknown)? {
            Some(left) => Err(in_use(&named, left.node.as_ref().map_or("a broker node", |(_, name)| name))),
            None => Ok(session),
        }
    }

    async fn kept_session(
        &self,
        permit: Permit<'_>,
        named: &NamedSession,
    ) -> Result<Option<KeptSession>, Error> {
        let (states, now) = (self.read_messages(permit, NOT_IN_THE_LOG).await?, self.now());
        let (tenant, device, id) = (named.tenant.to_string(), named.device.clone(), named.client_id.clone());
        let found = off_the_workers(move || {
            let client = Client { tenant: &tenant, device: &device, id: &id };
            states.describe(&client, &mut (MESSAGES_COUNTED, BYTES_COUNTED), now)
        });
        Ok(found.await?.filter(|found| named.number == 0 || found.kept.number.0 == named.number))
    }

    async fn audit_purge(
        &self,
        permit: Permit<'_>,
        named: &NamedSession,
        session: &KeptSession,
    ) -> Result<(), Error> {
        let NamedSession { tenant, device, client_id, .. } = named;
        let subject = match device.as_str() {
            "" => format!("sessions of tenant {tenant}"),
            device => format!("sessions of device {tenant}/{device}"),
        };
        let Backlog { messages, has_more, .. } = session.backlog;
        let at_least = if has_more { "at least " } else { "" };
        let detail = format!("client {client_id}, with {at_least}{messages} waiting messages");
        self.audit(permit, "session.purge", subject, detail).await
    }

    /// Reads both logs for an authorized caller. `no_log_error` is the error text for a cluster that has no
    /// message log.
    pub(super) async fn read_messages(&self, permit: Permit<'_>, without: &str) -> Result<States, Error> {
        let credentials = self.read(permit).await?;
        if query::messages_founder(&credentials)?.is_none() {
            return Err(Error::Precondition(without.to_owned()));
        }
        let group = self.plane.messages.serving()?;
        group.read_barrier().await?;
        // A group that has stopped on a fault may have incorrect state.
        group.fault().map_or(Ok(()), Err)?;
        Ok(States { credentials, messages: group.reader()? })
    }

    /// Proposes a discard as a separate entry of the message log. Returns once the leader has applied it.
    pub(super) async fn discard(&self, what: &Discard<'_>) -> Result<(), Error> {
        let mut commands = Vec::new();
        Command::Discard(what.clone()).encode(&mut commands);
        // The leader's own commands have higher numbers, so it cannot mistake this result for one of theirs.
        let batches = vec![Batch { from: None, first: 0, commands: &commands }];
        let entry = Entry { time: self.plane.clock.stamp().0, limits: NO_LIMITS, batches }.encode();
        self.plane.messages.serving()?.propose(entry).await?;
        Ok(())
    }
}

fn in_use(named: &NamedSession, node: &str) -> Error {
    Error::Precondition(format!(
        "client {} is connected to {node} and is using the session: add --disconnect to disconnect it",
        crate::error::shortened(&named.client_id)
    ))
}

impl States {
    fn search(&self, sought: &SoughtSessions, now: Millis) -> Result<FoundSessions, Error> {
        let (mut found, from) = (FoundSessions::default(), sought.from.as_ref());
        let (mut looks, mut counted) = (LOOKS, (MESSAGES_COUNTED, BYTES_COUNTED));
        let tenants = match &sought.tenant {
            Some(tenant) => vec![tenant.to_string()],
            None => log::tenants(&self.messages)?,
        };
        for tenant in tenants.into_iter().filter(|tenant| from.is_none_or(|from| *tenant >= from.tenant)) {
            let room = SESSIONS_MAX - found.sessions.len();
            if looks == 0 || room == 0 {
                found.next = Some(Place { tenant, device: None });
                break;
            }
            let after = from.filter(|from| from.tenant == tenant).and_then(|from| from.device.as_deref());
            let (devices, next) = match &sought.device {
                Some(device) => (vec![device.clone()], None),
                None => {
                    let most = (room, &mut looks);
                    log::devices_with(&self.messages, &tenant, &sought.client_id, after, most)?
                }
            };
            for device in devices {
                let client = Client { tenant: &tenant, device: &device, id: &sought.client_id };
                found.sessions.extend(self.describe(&client, &mut counted, now)?);
            }
            if next.is_some() {
                found.next = Some(Place { tenant, device: next });
                break;
            }
        }
        Ok(found)
    }

    /// Describes a client's session. `messages` and `bytes` are the remaining budget for counting backlogs.
    fn describe(
        &self,
        client: &Client<'_>,
        (messages, bytes): &mut (usize, u64),
        now: Millis,
    ) -> Result<Option<KeptSession>, Error> {
        let Some(kept) = log::kept(&self.messages, client)? else { return Ok(None) };
        let backlog = log::backlog(&self.messages, (client.tenant, kept.number), (*messages, *bytes))?;
        *messages = messages.saturating_sub(usize::try_from(backlog.messages).unwrap_or(usize::MAX));
        *bytes = bytes.saturating_sub(backlog.bytes);
        let node = kept.holder.map(|holder| self.node(holder.node)).transpose()?;
        let keeps_out = keeps_out(&self.credentials, client, &kept)?;
        let waited_ms = backlog.oldest.map_or(0, |oldest| now.0.saturating_sub(oldest));
        let mut subscriptions = log::subscribed(&self.messages, client.tenant, kept.number)?;
        let subscriptions_count = subscriptions.len();
        shorten(&mut subscriptions);
        Ok(Some(KeptSession {
            tenant: client.tenant.to_owned(),
            device: client.device.to_owned(),
            client_id: client.id.to_owned(),
            why: why(keeps_out, node.is_none(), Duration::from_millis(waited_ms)),
            drops: log::drops(&self.messages, client.tenant, kept.number)?,
            kept,
            node,
            subscriptions,
            subscriptions_count,
            backlog,
        }))
    }

    fn node(&self, number: u64) -> Result<(u64, String), ReadError> {
        let node = query::node(&self.credentials, NodeId(number))?;
        Ok((number, node.map_or_else(|| format!("node {number}"), |node| node.name.to_string())))
    }

    /// The log position up to which a search for retained messages in this state is complete.
    pub(super) fn until(&self) -> Position {
        Position::end_of(self.messages.applied())
    }
}

/// Truncates the subscriptions to the listing limits.
fn shorten(subscriptions: &mut Vec<Subscribed>) {
    subscriptions.truncate(SUBSCRIPTIONS_SHOWN);
    pages::cut(subscriptions, FILTER_BYTES_SHOWN, |subscribed| subscribed.filter.len());
}

/// Returns the tenant, device, authority or credential that blocks the session's client, and its state.
fn keeps_out(
    state: &dyn Reader,
    client: &Client<'_>,
    kept: &Kept,
) -> Result<Option<(String, State)>, ReadError> {
    let Ok(name) = client.tenant.parse::<TenantName>() else { return Ok(None) };
    let tenant = query::tenant(state, &name)?.map_or(State::Deleted, |tenant| tenant.status.state);
    if tenant.is_denied() {
        return Ok(Some((format!("tenant {name}"), tenant)));
    }
    if let Ok(device) = client.device.parse::<DeviceName>() {
        let state = query::device(state, &name, &device)?.map_or(State::Deleted, |row| row.status.state);
        if state.is_denied() {
            return Ok(Some((format!("device {name}/{device}"), state)));
        }
    }
    for fingerprint in &kept.fingerprints {
        // Revoked credentials are ignored: the device has a replacement, or the session would have ended.
        if let Some(what) = suspended(state, &Fingerprint(fingerprint.0))? {
            return Ok(Some((what, State::Suspended)));
        }
    }
    Ok(None)
}

/// Names the credential, or its authority, if either is suspended.
fn suspended(state: &dyn Reader, fingerprint: &Fingerprint) -> Result<Option<String>, ReadError> {
    let (what, own) = if let Some(certificate) = query::certificate_by_fingerprint(state, fingerprint)? {
        let seen = seen::certificate(state, &mut query::Admissions::new(state)?, certificate)?;
        if let Some((authority, State::Suspended)) = seen.denied_by {
            return Ok(Some(authority));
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

fn why(keeps_out: Option<(String, State)>, is_away: bool, waited: Duration) -> String {
    match keeps_out {
        Some((what, State::Suspended)) => {
            format!("{what} is suspended: the client cannot connect until you reactivate it")
        }
        Some((what, state)) => format!("{what} is {state}: the client can no longer connect"),
        None if is_away => "the client is offline".to_owned(),
        None if waited > SLOW => "the client is connected but slow to acknowledge messages".to_owned(),
        None => "the client is connected and the messages are in flight".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_round_trips_through_its_text_form() {
        for text in ["acme", "acme/", "acme/pump-7"] {
            assert_eq!(Place::from(text).to_string(), text);
        }
        assert_ne!(Place::from("acme"), Place::from("acme/"), "clients without a device come first");
    }

    #[test]
    fn listed_subscriptions_are_limited_by_count_and_size() {
        let of = |len: usize| Subscribed { filter: "x".repeat(len), qos: 1, is_mapped: false };
        for (all, shown) in [(vec![of(1); 101], 100), (vec![of(40_000); 3], 1), (vec![of(65_535)], 1)] {
            let mut subscriptions = all;
            shorten(&mut subscriptions);
            assert_eq!(subscriptions.len(), shown);
        }
    }

    #[test]
    fn the_reason_for_a_backlog_is_explained() {
        let device = |state| Some(("device default/pump".to_owned(), state));
        let long = Duration::from_secs(60);
        for (keeps_out, is_away, waited, expected) in [
            (device(State::Suspended), true, long, "device default/pump is suspended: "),
            (device(State::Revoked), true, long, "can no longer connect"),
            (None, true, long, "the client is offline"),
            (None, false, long, "slow"),
            (None, false, Duration::ZERO, "in flight"),
        ] {
            let text = why(keeps_out, is_away, waited);
            assert!(text.contains(expected), "{text}");
        }
    }
}
