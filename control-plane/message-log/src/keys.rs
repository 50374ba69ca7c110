//! Row keys. A tenant's keys start with its name and a zero byte, so they form one range. Tenant names,
//! device names, client IDs and topics contain no zero byte. Numbers are big-endian.
//!
//! | after the tenant | key | row |
//! |---|---|---|
//! | `S` | device, client ID | [`crate::records::SessionRow`] |
//! | `D` | device | [`crate::records::DisconnectRow`], the latest of the sessions that have ended |
//! | `L` | device | [`crate::query::ExpiredSession`], the latest that had queued messages |
//! | `P` | session | [`crate::records::DeliveryProgressRow`], for persistent sessions |
//! | `W` | claim | [`crate::records::WillRow`] after a takeover, until the old node reports |
//! | `H` | device, client ID | the positions of the takeovers and wills that a claim must wait for |
//! | `E` | device, client ID | the presence events that wait for the handover |
//! | `K` | session, position | the copy of an in-flight message, as a delivery in wire format |
//! | `I` | session, packet identifier | empty; a QoS 2 publish that awaits PUBREL |
//! | `U` | session, filter | [`SubscriptionRow`](crate::records::SubscriptionRow) |
//! | `Z` | session | empty; the session has ended, and its `U` and `I` rows must be removed |
//! | `F` | filter | [`QueueRow`](crate::records::QueueRow) |
//! | `V` | filter number, session | empty; the session subscribes to the filter |
//! | `C` | group | [`SharedSubscriptionRow`](crate::records::SharedSubscriptionRow) |
//! | `B` | group, queue number | [`crate::records::QueueRow`] of a member |
//! | `Y` | group, queue number | empty; the member is connected |
//! | `T` | session, filter | [`crate::records::QueueRow`] of the retained messages read for a subscription |
//! | `Q` | filter number, position | preceding messages and bytes, and the time: see [`crate::backlog`] |
//! | `M` | position | [`MessageRow`](crate::records::MessageRow) |
//! | `J` | filter number, position | [`crate::set_aside::SetAsideRow`] |
//! | `N` | filter number | [`SetAsideTotals`](crate::set_aside::SetAsideTotals) |
//! | `G` | filter number | empty; the filter has no subscribers left, and its queue must be emptied |
//! | `R` | topic, with zero bytes for slashes | [`crate::records::RetainedRow`] |
//! | `O` | kind, device, client ID | [`StoredFinding`](crate::findings::StoredFinding) |
//! | `X` | | [`FilterShapesRow`](crate::records::FilterShapesRow) |
//! | `A` | | [`TenantUsage`](crate::query::TenantUsage) |
//!
//! | without a tenant | key | row |
//! |---|---|---|
//! | `N` | node | [`NodeRow`](crate::records::NodeRow) |
//! | `H` | process, session key | the claim of the connection that the process holds |
//! | `K` | fingerprint, session key | empty; the session used the credential |
//! | `D` | time, key of an `S`, `W`, `E`, `M`, `R`, `C`, `O` or `Z` row, or of a tenant's table `Z` | empty; a timer for that row or table |
//! | `L` | position | [`crate::records::UnconfirmedWillRow`], until a broker node has published it |
//! | `J` | position | [`PendingWillRow`](crate::records::PendingWillRow) |
//! | `O` | session key | the position of the client's latest pending will |
//! | `E` | [`UpgradeRule`] | empty; the rule is enabled |
//! | `Q` | | [`ClusterQuotas`](crate::ClusterQuotas) |
//! | `U` | tenant | the tenant's quota settings |
//! | `P` | tenant, or empty for all others | whether events are enabled |
//! | `C` | | [`AuditCursor`](crate::events::AuditCursor), and the position of its last event |
//! | `R` | node | [`RejectedPublishesRow`](crate::records::RejectedPublishesRow) |
//! | `W` | tenant, revision | [`WebhookSubscription`](crate::webhook::WebhookSubscription) |
//! | `V` | | the position up to which every broker node knows the filters of webhooks |
//! | `G` | tenant, filter number | empty; the queue holds messages that only a sweep removes |
//! | `X` | | [`PurgeCursor`](crate::PurgeCursor) |
//! | `T` | | the key before which all sessions have a [tally](crate::records::SessionTally) |
//! | `Z` | fingerprint | [`PurgedCredentialRow`](crate::records::PurgedCredentialRow) |

use revoq_rows::ReadError;

use crate::command::{Client, Fingerprint, UpgradeRule};
use crate::webhook::WebhookId;
use crate::{Position, Process};

/// The length of an encoded timestamp, in bytes.
const TIME_LEN: usize = 8;
/// Sorts after every key.
pub(crate) const END: &[u8] = &[u8::MAX];

#[inline]
fn of_tenant(tenant: &str, table: u8, rest: &[&[u8]]) -> Vec<u8> {
    let mut key = table_with_capacity(tenant, table, rest.iter().map(|part| part.len()).sum());
    rest.iter().for_each(|part| key.extend_from_slice(part));
    key
}

fn table_with_capacity(tenant: &str, table: u8, rest_len: usize) -> Vec<u8> {
    let mut key = Vec::with_capacity(tenant.len() + 2 + rest_len);
    key.extend_from_slice(tenant.as_bytes());
    key.extend_from_slice(&[0, table]);
    key
}

fn number(position: Position) -> [u8; 8] {
    position.0.to_be_bytes()
}

pub(crate) fn session(client: &Client<'_>) -> Vec<u8> {
    of_tenant(client.tenant, b'S', &[client.device.as_bytes(), &[0], client.id.as_bytes()])
}

/// The inverse of [`session`].
pub(crate) fn client(key: &[u8]) -> Result<Client<'_>, ReadError> {
    let tenant = tenant(key)?;
    let names = key.get(tenant.len() + 2..).and_then(|names| std::str::from_utf8(names).ok());
    let client =
        names.and_then(|names| names.split_once('\0')).map(|(device, id)| Client { tenant, device, id });
    client.ok_or_else(|| ReadError(format!("key {} contains no client ID", key.escape_ascii())))
}

/// The prefix of all rows of a tenant.
pub(crate) fn tenant_prefix(tenant: &str) -> Vec<u8> {
    [tenant.as_bytes(), &[0]].concat()
}

/// The prefix of a tenant's sessions, which sort by device and client ID.
pub(crate) fn sessions(tenant: &str) -> Vec<u8> {
    of_tenant(tenant, b'S', &[])
}

pub(crate) fn last_disconnect(tenant: &str, device: &str) -> Vec<u8> {
    of_tenant(tenant, b'D', &[device.as_bytes()])
}

pub(crate) fn expired_session(tenant: &str, device: &str) -> Vec<u8> {
    of_tenant(tenant, b'L', &[device.as_bytes()])
}

pub(crate) fn finding(client: &Client<'_>, kind: &str) -> Vec<u8> {
    let rest: [&[u8]; 5] = [kind.as_bytes(), &[0], client.device.as_bytes(), &[0], client.id.as_bytes()];
    of_tenant(client.tenant, b'O', &rest)
}

/// The prefix of a tenant's findings of one kind.
pub(crate) fn findings(tenant: &str, kind: &str) -> Vec<u8> {
    of_tenant(tenant, b'O', &[kind.as_bytes(), &[0]])
}

/// Returns the tenant name at the start of a key.
pub(crate) fn tenant(key: &[u8]) -> Result<&str, ReadError> {
    let name = key.split(|&byte| byte == 0).next().filter(|name| !name.is_empty());
    let name = name.and_then(|name| std::str::from_utf8(name).ok());
    name.ok_or_else(|| ReadError(format!("key {} contains no tenant name", key.escape_ascii())))
}

/// The table of a key.
pub(crate) fn table(key: &[u8]) -> Option<u8> {
    key.iter().position(|byte| *byte == 0).and_then(|end| key.get(end + 1)).copied()
}

/// Whether this name gives a tenant a key range that overlaps no other.
pub(crate) fn is_tenant(name: &str) -> bool {
    !name.is_empty() && is_name(name)
}

/// Whether the name can be a key component without ambiguity.
pub(crate) fn is_name(name: &str) -> bool {
    !name.contains('\0')
}

pub(crate) fn progress(tenant: &str, session: Position) -> Vec<u8> {
    of_tenant(tenant, b'P', &[&number(session)])
}

pub(crate) fn ended_session(tenant: &str, session: Position) -> Vec<u8> {
    of_tenant(tenant, b'Z', &[&number(session)])
}

/// The prefix of a tenant's ended sessions that still have rows.
pub(crate) fn ended_sessions(tenant: &str) -> Vec<u8> {
    of_tenant(tenant, b'Z', &[])
}

pub(crate) fn takeover_will(tenant: &str, claim: Position) -> Vec<u8> {
    of_tenant(tenant, b'W', &[&number(claim)])
}

/// The key of the handover of the client with this session key.
pub(crate) fn handover(session: &[u8]) -> Result<Vec<u8>, ReadError> {
    let tenant = tenant(session)?;
    Ok(of_tenant(tenant, b'H', &[session.get(tenant.len() + 2..).unwrap_or_default()]))
}

/// The key of the waiting presence events of the client with this session key.
pub(crate) fn presence(session: &[u8]) -> Result<Vec<u8>, ReadError> {
    let tenant = tenant(session)?;
    Ok(of_tenant(tenant, b'E', &[session.get(tenant.len() + 2..).unwrap_or_default()]))
}

pub(crate) fn event_setting(tenant: &str) -> Vec<u8> {
    of_tenant("", b'P', &[tenant.as_bytes()])
}

pub(crate) fn audit_cursor() -> Vec<u8> {
    of_tenant("", b'C', &[])
}

pub(crate) fn in_flight_copy(tenant: &str, session: Position, message: Position) -> Vec<u8> {
    of_tenant(tenant, b'K', &[&number(session), &number(message)])
}

pub(crate) fn received(tenant: &str, session: Position, packet_id: u16) -> Vec<u8> {
    of_tenant(tenant, b'I', &[&number(session), &packet_id.to_be_bytes()])
}

/// The prefix of a session's QoS 2 packet identifiers that await PUBREL.
pub(crate) fn all_received(tenant: &str, session: Position) -> Vec<u8> {
    of_tenant(tenant, b'I', &[&number(session)])
}

pub(crate) fn subscription(tenant: &str, session: Position, filter: &str) -> Vec<u8> {
    of_tenant(tenant, b'U', &[&number(session), filter.as_bytes()])
}

/// The prefix of a session's subscriptions.
pub(crate) fn subscriptions(tenant: &str, session: Position) -> Vec<u8> {
    of_tenant(tenant, b'U', &[&number(session)])
}

pub(crate) fn filter(tenant: &str, filter: &str) -> Vec<u8> {
    of_tenant(tenant, b'F', &[filter.as_bytes()])
}

/// The prefix of a tenant's filters.
pub(crate) fn filters(tenant: &str) -> Vec<u8> {
    of_tenant(tenant, b'F', &[])
}

/// Like [`filters`], with the capacity to append a filter of `len` bytes.
pub(crate) fn filters_with_capacity(tenant: &str, len: usize) -> Vec<u8> {
    table_with_capacity(tenant, b'F', len)
}

pub(crate) fn subscriber(tenant: &str, filter: Position, session: Position) -> Vec<u8> {
    of_tenant(tenant, b'V', &[&number(filter), &number(session)])
}

/// The prefix of a filter's subscribers.
pub(crate) fn subscribers(tenant: &str, filter: Position) -> Vec<u8> {
    of_tenant(tenant, b'V', &[&number(filter)])
}

pub(crate) fn group(tenant: &str, group: u64) -> Vec<u8> {
    of_tenant(tenant, b'C', &[&group.to_be_bytes()])
}

/// The prefix of a tenant's shared subscriptions.
pub(crate) fn groups(tenant: &str) -> Vec<u8> {
    of_tenant(tenant, b'C', &[])
}

pub(crate) fn member(tenant: &str, group: u64, queue: Position) -> Vec<u8> {
    of_tenant(tenant, b'B', &[&group.to_be_bytes(), &number(queue)])
}

/// The prefix of the members of a shared subscription.
pub(crate) fn members(tenant: &str, group: u64) -> Vec<u8> {
    of_tenant(tenant, b'B', &[&group.to_be_bytes()])
}

/// The key that marks a member of a shared subscription as connected.
pub(crate) fn connected_member(tenant: &str, group: u64, queue: Position) -> Vec<u8> {
    of_tenant(tenant, b'Y', &[&group.to_be_bytes(), &number(queue)])
}

pub(crate) fn queued(tenant: &str, filter: Position, message: Position) -> Vec<u8> {
    of_tenant(tenant, b'Q', &[&number(filter), &number(message)])
}

/// Returns the queue number in a key from [`queued`].
pub(crate) fn queue_of_entry(key: &[u8]) -> Result<Position, ReadError> {
    last_number(&key[..key.len().saturating_sub(size_of::<u64>())])
}

/// The prefix of the entries of all of a tenant's queues.
pub(crate) fn all_queued(tenant: &str) -> Vec<u8> {
    of_tenant(tenant, b'Q', &[])
}

/// The prefix of the queue of a filter, or of a member of a shared subscription.
pub(crate) fn queue(tenant: &str, filter: Position) -> Vec<u8> {
    of_tenant(tenant, b'Q', &[&number(filter)])
}

pub(crate) fn fetched(tenant: &str, session: Position, filter: &str) -> Vec<u8> {
    of_tenant(tenant, b'T', &[&number(session), filter.as_bytes()])
}

/// The tables whose rows describe a queue.
const QUEUE_TABLES: [u8; 3] = *b"BFT";

/// The prefixes of a tenant's queue rows.
pub(crate) fn queue_tables(tenant: &str) -> [Vec<u8>; 3] {
    QUEUE_TABLES.map(|table| of_tenant(tenant, table, &[]))
}

/// Returns the key of a queue row from the part after the tenant, if that is valid.
pub(crate) fn of_queue(tenant: &str, id: &[u8]) -> Option<Vec<u8>> {
    let (table, rest) = id.split_first()?;
    (is_tenant(tenant) && QUEUE_TABLES.contains(table)).then(|| of_tenant(tenant, *table, &[rest]))
}

pub(crate) fn message(tenant: &str, position: Position) -> Vec<u8> {
    of_tenant(tenant, b'M', &[&number(position)])
}

pub(crate) fn set_aside(tenant: &str, queue: Position, message: Position) -> Vec<u8> {
    of_tenant(tenant, b'J', &[&number(queue), &number(message)])
}

pub(crate) fn set_aside_totals(tenant: &str, queue: Position) -> Vec<u8> {
    of_tenant(tenant, b'N', &[&number(queue)])
}

pub(crate) fn abandoned(tenant: &str, filter: Position) -> Vec<u8> {
    of_tenant(tenant, b'G', &[&number(filter)])
}

/// The prefix of a tenant's abandoned queues.
pub(crate) fn all_abandoned(tenant: &str) -> Vec<u8> {
    of_tenant(tenant, b'G', &[])
}

pub(crate) fn sweep_candidate(tenant: &str, filter: Position) -> Vec<u8> {
    of_tenant("", b'G', &[tenant.as_bytes(), &[0], &number(filter)])
}

/// The prefix of the sweep candidates of all tenants.
pub(crate) fn all_sweep_candidates() -> Vec<u8> {
    of_tenant("", b'G', &[])
}

pub(crate) fn count_cursor() -> Vec<u8> {
    of_tenant("", b'T', &[])
}

pub(crate) fn purge_cursor() -> Vec<u8> {
    of_tenant("", b'X', &[])
}

/// Slashes become zero bytes, so that a topic sorts directly before its subtopics.
pub(crate) fn retained(tenant: &str, topic: &[u8]) -> Vec<u8> {
    let mut key = of_tenant(tenant, b'R', &[topic]);
    let from = tenant.len() + 2;
    key[from..].iter_mut().filter(|byte| **byte == b'/').for_each(|byte| *byte = 0);
    key
}

/// The prefix of a tenant's retained messages.
pub(crate) fn all_retained(tenant: &str) -> Vec<u8> {
    of_tenant(tenant, b'R', &[])
}

pub(crate) fn shapes(tenant: &str) -> Vec<u8> {
    of_tenant(tenant, b'X', &[])
}

pub(crate) fn tenant_usage(tenant: &str) -> Vec<u8> {
    of_tenant(tenant, b'A', &[])
}

pub(crate) fn node(node: u64) -> Vec<u8> {
    of_tenant("", b'N', &[&node.to_be_bytes()])
}

/// The prefix of the connections that a process holds.
pub(crate) fn held(process: &Process) -> Vec<u8> {
    of_tenant("", b'H', &[&process.node.to_be_bytes(), &process.incarnation])
}

/// The prefix of the connections of all processes.
pub(crate) fn all_held() -> Vec<u8> {
    of_tenant("", b'H', &[])
}

/// Returns the process in a key under [`held`].
pub(crate) fn holder(key: &[u8]) -> Option<Process> {
    let (node, rest) = key.get(2..)?.split_first_chunk()?;
    Some(Process { node: u64::from_be_bytes(*node), incarnation: *rest.first_chunk()? })
}

/// The prefix of the whole index of sessions by credential.
pub(crate) fn all_credential_sessions() -> Vec<u8> {
    of_tenant("", b'K', &[])
}

/// The prefix of the sessions that used a credential.
pub(crate) fn credential_sessions(fingerprint: &Fingerprint) -> Vec<u8> {
    of_tenant("", b'K', &[&fingerprint.0])
}

/// The key range of the timers that are due before `time`.
pub(crate) fn timers_before(time: u64) -> (Vec<u8>, Vec<u8>) {
    (of_tenant("", b'D', &[]), of_tenant("", b'D', &[&time.to_be_bytes()]))
}

pub(crate) fn timer(time: u64, target: &[u8]) -> Vec<u8> {
    of_tenant("", b'D', &[&time.to_be_bytes(), target])
}

/// Returns the time in a timer key.
pub(crate) fn timer_time(key: &[u8]) -> u64 {
    let time = key.get(2..).and_then(|rest| rest.first_chunk());
    time.map_or(0, |time| u64::from_be_bytes(*time))
}

/// Returns the key of the row that a timer key refers to.
pub(crate) fn timer_target(key: &[u8]) -> &[u8] {
    key.get(2 + TIME_LEN..).unwrap_or_default()
}

pub(crate) fn unconfirmed_will(will: Position) -> Vec<u8> {
    of_tenant("", b'L', &[&number(will)])
}

/// Whether a key is from [`unconfirmed_will`] or [`pending_will`].
pub(crate) fn is_fired_will(key: &[u8]) -> bool {
    matches!(key, [0, b'L' | b'J', ..])
}

/// The prefix of the wills that a broker node has yet to publish.
pub(crate) fn all_unconfirmed_wills() -> Vec<u8> {
    of_tenant("", b'L', &[])
}

pub(crate) fn pending_will(will: Position) -> Vec<u8> {
    of_tenant("", b'J', &[&number(will)])
}

pub(crate) fn latest_pending_will(client: &Client<'_>) -> Vec<u8> {
    of_tenant("", b'O', &[&session(client)])
}

pub(crate) fn all_latest_pending_wills() -> Vec<u8> {
    of_tenant("", b'O', &[])
}

pub(crate) fn enabled(rule: UpgradeRule) -> Vec<u8> {
    of_tenant("", b'E', &[&[rule as u8]])
}

pub(crate) fn quotas() -> Vec<u8> {
    of_tenant("", b'Q', &[])
}

pub(crate) fn quota_settings(tenant: &str) -> Vec<u8> {
    of_tenant("", b'U', &[tenant.as_bytes()])
}

pub(crate) fn rejections(node: u64) -> Vec<u8> {
    of_tenant("", b'R', &[&node.to_be_bytes()])
}

pub(crate) fn purged(fingerprint: &Fingerprint) -> Vec<u8> {
    of_tenant("", b'Z', &[&fingerprint.0])
}

pub(crate) fn webhook(id: &WebhookId) -> Vec<u8> {
    [webhooks(&id.tenant), id.revision.to_be_bytes().to_vec()].concat()
}

/// The prefix of a tenant's webhooks.
pub(crate) fn webhooks(tenant: &str) -> Vec<u8> {
    [all_webhooks(), tenant_prefix(tenant)].concat()
}

pub(crate) fn all_webhooks() -> Vec<u8> {
    of_tenant("", b'W', &[])
}

pub(crate) fn webhooks_confirmed() -> Vec<u8> {
    of_tenant("", b'V', &[])
}

/// The number at the end of a key.
pub(crate) fn last_number(key: &[u8]) -> Result<Position, ReadError> {
    let last = key.last_chunk().map(|bytes| Position(u64::from_be_bytes(*bytes)));
    last.ok_or_else(|| ReadError(format!("key {} does not end with a number", key.escape_ascii())))
}
