//! The keys of the rows. Those of a tenant begin with its name and a zero byte: they are one range. Names, device names, client ids
//! and topics hold no zero byte; numbers are big-endian.
//!
//! | after the tenant | key | row |
//! |---|---|---|
//! | `S` | device, client id | [`SessionRow`](crate::records::SessionRow) |
//! | `P` | session | [`ProgressRow`](crate::records::ProgressRow), of kept sessions |
//! | `W` | claim | [`WillRow`](crate::records::WillRow) of a connection that was taken over, until its node says how it ended |
//! | `I` | session, packet identifier | –; published with QoS 2, and PUBREL did not come |
//! | `U` | session, filter | [`SubscriptionRow`](crate::records::SubscriptionRow) |
//! | `F` | filter | [`FilterRow`](crate::records::FilterRow) |
//! | `V` | number of a filter, session | –; who subscribes to it |
//! | `C` | group | [`GroupRow`](crate::records::GroupRow) |
//! | `B` | group, number of the queue | [`FilterRow`](crate::records::FilterRow) of a member |
//! | `Y` | the same | –; the member is connected |
//! | `Q` | number of a filter, position | how many messages had come into the queue before |
//! | `M` | position | [`MessageRow`](crate::records::MessageRow) |
//! | `G` | number of a filter | –; nobody subscribes to it any more, and its queue is to be emptied |
//! | `R` | topic, its slashes as zero bytes | [`RetainedRow`](crate::records::RetainedRow) |
//! | `X` | | [`ShapesRow`](crate::records::ShapesRow) |
//! | `A` | | [`Sums`](crate::query::Sums) |
//!
//! | without a tenant | key | row |
//! |---|---|---|
//! | `N` | node | [`NodeRow`](crate::records::NodeRow) |
//! | `H` | process, key of a session | where the connection was claimed that it has |
//! | `K` | fingerprint, key of a session | –; which used the credential |
//! | `D` | time, key of an `S`, `W`, `M`, `R`, `C` or `Z` row | –; what is to be looked after then |
//! | `L` | position | [`SpokenRow`](crate::records::SpokenRow), until a broker node has published it |
//! | `J` | position | [`PendingWillRow`](crate::records::PendingWillRow) |
//! | `O` | key of a session | the position of its client's latest pending will |
//! | `E` | [`Rule`] | –; it is enabled |
//! | `Z` | fingerprint | [`PurgedRow`](crate::records::PurgedRow) |

use revoq_rows::ReadError;

use crate::command::{Client, Fingerprint, Rule};
use crate::{Position, Process};

/// Bytes of a time.
const TIME_LEN: usize = 8;

fn of_tenant(tenant: &str, table: u8, rest: &[&[u8]]) -> Vec<u8> {
    let mut key = Vec::with_capacity(tenant.len() + 2 + rest.iter().map(|part| part.len()).sum::<usize>());
    key.extend_from_slice(tenant.as_bytes());
    key.extend_from_slice(&[0, table]);
    rest.iter().for_each(|part| key.extend_from_slice(part));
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
    client.ok_or_else(|| ReadError(format!("key {} names no client", key.escape_ascii())))
}

/// Everything that a tenant has.
pub(crate) fn all_of(tenant: &str) -> Vec<u8> {
    [tenant.as_bytes(), &[0]].concat()
}

/// All of a tenant, by device and client id.
pub(crate) fn sessions(tenant: &str) -> Vec<u8> {
    of_tenant(tenant, b'S', &[])
}

/// The tenant with which a key begins.
pub(crate) fn tenant(key: &[u8]) -> Result<&str, ReadError> {
    let name = key.split(|&byte| byte == 0).next().filter(|name| !name.is_empty());
    let name = name.and_then(|name| std::str::from_utf8(name).ok());
    name.ok_or_else(|| ReadError(format!("key {} names no tenant", key.escape_ascii())))
}

/// The table of a key.
pub(crate) fn table(key: &[u8]) -> Option<u8> {
    key.iter().position(|byte| *byte == 0).and_then(|end| key.get(end + 1)).copied()
}

/// Whether a tenant's rows stand apart from those of all others by this name.
pub(crate) fn is_tenant(name: &str) -> bool {
    !name.is_empty() && is_name(name)
}

/// Whether a key can hold it beside other names.
pub(crate) fn is_name(name: &str) -> bool {
    !name.contains('\0')
}

pub(crate) fn progress(tenant: &str, session: Position) -> Vec<u8> {
    of_tenant(tenant, b'P', &[&number(session)])
}

pub(crate) fn left_will(tenant: &str, claim: Position) -> Vec<u8> {
    of_tenant(tenant, b'W', &[&number(claim)])
}

pub(crate) fn received(tenant: &str, session: Position, packet_id: u16) -> Vec<u8> {
    of_tenant(tenant, b'I', &[&number(session), &packet_id.to_be_bytes()])
}

/// All of a session.
pub(crate) fn all_received(tenant: &str, session: Position) -> Vec<u8> {
    of_tenant(tenant, b'I', &[&number(session)])
}

pub(crate) fn subscription(tenant: &str, session: Position, filter: &str) -> Vec<u8> {
    of_tenant(tenant, b'U', &[&number(session), filter.as_bytes()])
}

/// All of a session.
pub(crate) fn subscriptions(tenant: &str, session: Position) -> Vec<u8> {
    of_tenant(tenant, b'U', &[&number(session)])
}

pub(crate) fn filter(tenant: &str, filter: &str) -> Vec<u8> {
    of_tenant(tenant, b'F', &[filter.as_bytes()])
}

/// Of a tenant.
pub(crate) fn filters(tenant: &str) -> Vec<u8> {
    of_tenant(tenant, b'F', &[])
}

pub(crate) fn subscriber(tenant: &str, filter: Position, session: Position) -> Vec<u8> {
    of_tenant(tenant, b'V', &[&number(filter), &number(session)])
}

/// All of a filter.
pub(crate) fn subscribers(tenant: &str, filter: Position) -> Vec<u8> {
    of_tenant(tenant, b'V', &[&number(filter)])
}

pub(crate) fn group(tenant: &str, group: u64) -> Vec<u8> {
    of_tenant(tenant, b'C', &[&group.to_be_bytes()])
}

/// Of a tenant.
pub(crate) fn groups(tenant: &str) -> Vec<u8> {
    of_tenant(tenant, b'C', &[])
}

pub(crate) fn member(tenant: &str, group: u64, queue: Position) -> Vec<u8> {
    of_tenant(tenant, b'B', &[&group.to_be_bytes(), &number(queue)])
}

/// The same where the member is connected.
pub(crate) fn present(tenant: &str, group: u64, queue: Position) -> Vec<u8> {
    of_tenant(tenant, b'Y', &[&group.to_be_bytes(), &number(queue)])
}

pub(crate) fn queued(tenant: &str, filter: Position, message: Position) -> Vec<u8> {
    of_tenant(tenant, b'Q', &[&number(filter), &number(message)])
}

/// All of a filter, or of a member of a shared subscription.
pub(crate) fn queue(tenant: &str, filter: Position) -> Vec<u8> {
    of_tenant(tenant, b'Q', &[&number(filter)])
}

pub(crate) fn message(tenant: &str, position: Position) -> Vec<u8> {
    of_tenant(tenant, b'M', &[&number(position)])
}

pub(crate) fn abandoned(tenant: &str, filter: Position) -> Vec<u8> {
    of_tenant(tenant, b'G', &[&number(filter)])
}

/// Of a tenant.
pub(crate) fn all_abandoned(tenant: &str) -> Vec<u8> {
    of_tenant(tenant, b'G', &[])
}

/// With its slashes as zero bytes the topics below one follow it.
pub(crate) fn retained(tenant: &str, topic: &[u8]) -> Vec<u8> {
    let mut key = of_tenant(tenant, b'R', &[topic]);
    let from = tenant.len() + 2;
    key[from..].iter_mut().filter(|byte| **byte == b'/').for_each(|byte| *byte = 0);
    key
}

/// Of a tenant.
pub(crate) fn all_retained(tenant: &str) -> Vec<u8> {
    of_tenant(tenant, b'R', &[])
}

pub(crate) fn shapes(tenant: &str) -> Vec<u8> {
    of_tenant(tenant, b'X', &[])
}

pub(crate) fn sums(tenant: &str) -> Vec<u8> {
    of_tenant(tenant, b'A', &[])
}

pub(crate) fn node(node: u64) -> Vec<u8> {
    of_tenant("", b'N', &[&node.to_be_bytes()])
}

/// Everything that a process holds.
pub(crate) fn held(process: &Process) -> Vec<u8> {
    of_tenant("", b'H', &[&process.node.to_be_bytes(), &process.incarnation])
}

/// Everything that anybody holds.
pub(crate) fn all_held() -> Vec<u8> {
    of_tenant("", b'H', &[])
}

/// The process in such a key.
pub(crate) fn holder(key: &[u8]) -> Option<Process> {
    let (node, rest) = key.get(2..)?.split_first_chunk()?;
    Some(Process { node: u64::from_be_bytes(*node), incarnation: *rest.first_chunk()? })
}

/// Everything that used any credential.
pub(crate) fn all_used() -> Vec<u8> {
    of_tenant("", b'K', &[])
}

/// Everything that used a credential.
pub(crate) fn used(fingerprint: &Fingerprint) -> Vec<u8> {
    of_tenant("", b'K', &[&fingerprint.0])
}

/// Everything that is due before a time.
pub(crate) fn due_before(time: u64) -> (Vec<u8>, Vec<u8>) {
    (of_tenant("", b'D', &[]), of_tenant("", b'D', &[&time.to_be_bytes()]))
}

pub(crate) fn due(time: u64, what: &[u8]) -> Vec<u8> {
    of_tenant("", b'D', &[&time.to_be_bytes(), what])
}

/// When, in such a key.
pub(crate) fn due_at(key: &[u8]) -> u64 {
    let time = key.get(2..).and_then(|rest| rest.first_chunk());
    time.map_or(0, |time| u64::from_be_bytes(*time))
}

/// What is due, in such a key.
pub(crate) fn what_is_due(key: &[u8]) -> &[u8] {
    key.get(2 + TIME_LEN..).unwrap_or_default()
}

pub(crate) fn spoken(will: Position) -> Vec<u8> {
    of_tenant("", b'L', &[&number(will)])
}

/// All of them.
pub(crate) fn all_spoken() -> Vec<u8> {
    of_tenant("", b'L', &[])
}

pub(crate) fn pending_will(will: Position) -> Vec<u8> {
    of_tenant("", b'J', &[&number(will)])
}

pub(crate) fn latest_pending_will(client: &Client<'_>) -> Vec<u8> {
    of_tenant("", b'O', &[&session(client)])
}

pub(crate) fn enabled(rule: Rule) -> Vec<u8> {
    of_tenant("", b'E', &[&[rule as u8]])
}

pub(crate) fn purged(fingerprint: &Fingerprint) -> Vec<u8> {
    of_tenant("", b'Z', &[&fingerprint.0])
}

/// The number at the end of a key.
pub(crate) fn last_number(key: &[u8]) -> Result<Position, ReadError> {
    let last = key.last_chunk().map(|bytes| Position(u64::from_be_bytes(*bytes)));
    last.ok_or_else(|| ReadError(format!("key {} ends without a number", key.escape_ascii())))
}
