//! The rules for findings, and for connections beyond a device's limit.

use std::collections::{BTreeMap, BTreeSet};

use revoq_api::shortened;
use revoq_credentials::Labels;
use revoq_credentials::cause::DeniedRequest;
use revoq_proto::diagnostics::{
    DISMISS_ALWAYS, DISMISS_PREFIX, FINDING_KINDS, NEWEST_CLOSED, OLDEST_OPEN, SHARED_LOGIN, network_id,
};
use revoq_proto::v1;

use super::reports::ip;

pub(super) const CLONED: &str = FINDING_KINDS[0];
pub(super) const CONFLICT: &str = FINDING_KINDS[1];
const FLAPPING: &str = FINDING_KINDS[3];

/// The time that the recent counters of a client cover at most, in milliseconds.
const RECENT_MS: u64 = 10 * 60 * 1_000;
const TAKEOVERS_MIN: u64 = 10;
/// A modem that replaces a half-open connection keeps its address or gets a new one. Rivals each return to theirs.
const CONNECTIONS_PER_RIVAL_MIN: u64 = 3;
/// Rivals behind one address differ from a modem only in their pace.
const TAKEOVERS_WITHOUT_RIVALS_MIN: u64 = 60;
const SHORT_CONNECTIONS_MIN: u64 = 20;
const DENIALS_MIN: u64 = 10;
/// A device that changes its address may use its old connection for this long, in milliseconds.
const HANDOVER_MS: u64 = 5_000;
/// A younger connection may be the successor of one that has just closed on another node.
const SETTLING_MS: u64 = 1_000;

/// The conclusion that a report supports.
pub(super) struct Confirmation {
    pub(super) evidence: String,
    pub(super) next_step: String,
    pub(super) cause: Option<DeniedRequest>,
    /// The time of the latest evidence.
    pub(super) last_ms: u64,
}

/// Returns whether a device's labels dismiss a finding whose latest evidence is from `last_ms`.
pub fn is_suppressed(kind: &str, last_ms: u64, labels: &Labels) -> bool {
    let is_yes = |text: &str| ["yes", "true"].iter().any(|yes| text.eq_ignore_ascii_case(yes));
    labels.iter().any(|(key, value)| {
        let key = key.as_str();
        let value = value.as_str();
        if key == SHARED_LOGIN {
            return [CLONED, FLAPPING].contains(&kind) && is_yes(value);
        }
        key.strip_prefix(DISMISS_PREFIX) == Some(kind)
            && (value == DISMISS_ALWAYS || value.parse::<u64>().is_ok_and(|until| last_ms / 1_000 <= until))
    })
}

/// Returns the kinds of finding that a client's tallies, one from each node, may amount to.
pub(super) fn suspected(tallies: &[v1::ClientTally]) -> impl Iterator<Item = &'static str> + use<> {
    let mut recent = v1::ClientCounters::default();
    tallies.iter().for_each(|tally| recent += tally.recent.unwrap_or_default());
    let applies = [
        may_overlap(tallies),
        recent.takeovers >= TAKEOVERS_MIN,
        recent.denials >= DENIALS_MIN,
        recent.short_connections >= SHORT_CONNECTIONS_MIN,
    ];
    FINDING_KINDS.into_iter().zip(applies).filter_map(|(kind, applies)| applies.then_some(kind))
}

/// Returns whether a client uses several networks, and has connected again during a connection that is still open.
fn may_overlap(tallies: &[v1::ClientTally]) -> bool {
    let used =
        tallies.iter().filter(|tally| tally.connections > 0 || tally.findings.contains_key(NEWEST_CLOSED));
    let mut networks = used.map(|tally| tally.network);
    let is_spread = networks.next().is_some_and(|first| first == 0 || networks.any(|other| other != first));
    let times =
        |name: &'static str| tallies.iter().filter_map(move |tally| tally.findings.get(name).copied());
    is_spread
        && (tallies.iter().map(|tally| u64::from(tally.connections)).sum::<u64>() > 1
            || times(OLDEST_OPEN).min().is_some_and(|open| times(NEWEST_CLOSED).any(|closed| open <= closed)))
}

/// Confirms a suspected kind with the client's report.
pub(super) fn confirm(kind: &str, report: &v1::ClientReport) -> Option<Confirmation> {
    let recent = report.recent.unwrap_or_default();
    let latest = |kind: &str| report.history.iter().find(|event| event.kind == kind);
    match kind {
        CLONED => confirm_clone(report),
        CONFLICT => confirm_conflict(&report.history, recent.takeovers),
        FLAPPING => {
            let count = recent.short_connections;
            let last = latest("disconnected")?;
            let evidence = format!(
                "Within 10 minutes, {count} connections lasted less than a minute. The last ended with {}.",
                last.reason
            );
            let next_step = "Check the client's network, and make it keep its connection open or back off before it reconnects.";
            Some(Confirmation {
                evidence,
                next_step: next_step.to_owned(),
                cause: None,
                last_ms: last.last_ms,
            })
        }
        _ => {
            let v1::ClientEvent { reason, topic, detail, last_ms, typed_cause, .. } = latest("denied")?;
            let request = format!("{reason} {topic}");
            let evidence = format!(
                "Within 10 minutes, {} requests were denied. The last was `{}` ({detail}).",
                recent.denials,
                request.trim_end()
            );
            let next_step =
                "Correct the client or its policy. If it has no reason for such requests, suspend it.";
            let cause = typed_cause.as_ref().map(|cause| DeniedRequest {
                cause: cause.into(),
                action: reason.clone(),
                topic: topic.clone(),
            });
            Some(Confirmation { evidence, next_step: next_step.to_owned(), cause, last_ms: *last_ms })
        }
    }
}

fn confirm_clone(report: &v1::ClientReport) -> Option<Confirmation> {
    let Overlap { credential, addresses, last_ms, .. } =
        overlaps(report).filter(|overlap| overlap.is_proven).max_by_key(|overlap| overlap.last_ms)?;
    let evidence = format!("One {credential} was in use from {} at the same time.", addresses.join(" and "));
    let next_step = "Suspend the device, and replace its credential. If the login is shared on purpose, give the \
                     device the label shared-login=yes.";
    Some(Confirmation { evidence, next_step: next_step.to_owned(), cause: None, last_ms })
}

/// `history` is sorted newest first, and `count` is the number of recent takeovers.
fn confirm_conflict(history: &[v1::ClientEvent], count: u64) -> Option<Confirmation> {
    let all = history.iter().filter(|event| event.kind == "disconnected");
    let last = all.clone().find(|event| event.reason == "taken_over")?;
    // A rival that publishes and leaves is never taken over itself.
    let ended =
        all.filter(|event| event.client_id == last.client_id && event.last_ms + RECENT_MS > last.last_ms);
    let rivals = ended.clone().filter(|event| event.count >= CONNECTIONS_PER_RIVAL_MIN);
    let has_rivals = rivals.clone().any(|a| rivals.clone().any(|b| are_apart(&a.address, &b.address)));
    if !has_rivals && count < TAKEOVERS_WITHOUT_RIVALS_MIN {
        return None;
    }
    let addresses: BTreeSet<_> =
        ended.filter_map(|event| Some(ip(&event.address)?.to_string())).take(4).collect();
    let id = shortened(&last.client_id);
    let addresses = Vec::from_iter(addresses).join(" and ");
    let evidence = format!(
        "Connections from {addresses} took the client ID `{id}` from each other {count} times within 10 minutes."
    );
    let next_step =
        "Give each client its own ID. If there should be only one, its credential may have been copied.";
    Some(Confirmation { evidence, next_step: next_step.to_owned(), cause: None, last_ms: last.last_ms })
}

/// Returns whether a clone may still be confirmed, by the next packet of an older connection.
pub(super) fn is_undecided(kind: &str, report: &v1::ClientReport) -> bool {
    kind == CLONED && overlaps(report).any(|overlap| overlap.is_open)
}

/// Two connections with one credential from different networks.
struct Overlap<'a> {
    credential: &'static str,
    /// The older connection's first.
    addresses: [&'a str; 2],
    /// Whether the older connection has outlived the start of the newer. Until then, it may be the remains of an
    /// address change.
    is_proven: bool,
    /// Whether the older connection is open.
    is_open: bool,
    /// The latest time that both have reached.
    last_ms: u64,
}

fn overlaps(report: &v1::ClientReport) -> impl Iterator<Item = Overlap<'_>> {
    let all = &report.connections;
    let pairs =
        all.iter().enumerate().flat_map(|(index, new)| all[index + 1..].iter().map(move |old| (new, old)));
    pairs.filter_map(|(new, old)| {
        let a = new.session.as_ref()?;
        let b = old.session.as_ref()?;
        let credentials = [
            ("certificate", &a.fingerprint[..], &b.fingerprint[..]),
            ("password", &a.password, &b.password),
            ("token", &a.token, &b.token),
            ("JWT", a.jwt_id.as_bytes(), b.jwt_id.as_bytes()),
        ];
        let (credential, ..) = credentials.into_iter().find(|(_, a, b)| !a.is_empty() && a == b)?;
        are_apart(&a.address, &b.address).then_some(Overlap {
            credential,
            addresses: [b.address.as_str(), a.address.as_str()],
            is_proven: old.last_received_ms >= a.connected_ms + HANDOVER_MS,
            is_open: old.total.is_some(),
            last_ms: old.last_received_ms.min(new.last_received_ms),
        })
    })
}

/// Returns whether two addresses are in different networks. An IPv4 and an IPv6 address may belong to one host.
fn are_apart(a: &str, b: &str) -> bool {
    ip(a).zip(ip(b)).is_some_and(|(a, b)| {
        a.to_canonical().is_ipv4() == b.to_canonical().is_ipv4() && network_id(a) != network_id(b)
    })
}

/// If a device has more client IDs connected than it may, returns the connections to close. `asked_ms` precedes the
/// tallies.
pub(super) fn excess(tallies: &[v1::ClientTally], asked_ms: u64) -> Option<Vec<v1::CountedConnection>> {
    // The nodes disagree while a change is spreading.
    let limits = tallies.iter().filter(|tally| tally.connections > 0).map(|tally| tally.connections_max);
    let limit = limits.map(|limit| if limit == 0 { u32::MAX } else { limit }).max()? as usize;
    let mut all: Vec<_> = tallies.iter().flat_map(|tally| &tally.counted).collect();
    all.sort_by_key(|connection| connection.connected_ms);
    let mut ranks = BTreeMap::new();
    all.retain(|connection| {
        let next = ranks.len();
        *ranks.entry(connection.client.clone()).or_insert(next) >= limit
            && connection.connected_ms + SETTLING_MS < asked_ms
    });
    (ranks.len() > limit).then(|| all.into_iter().cloned().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connection(
        address: &str,
        token: &'static str,
        connected_ms: u64,
        last_received_ms: u64,
    ) -> v1::ClientConnection {
        let session = v1::Session {
            address: address.to_owned(),
            token: token.into(),
            connected_ms,
            ..Default::default()
        };
        v1::ClientConnection { session: Some(session), last_received_ms, total: Some(Default::default()) }
    }

    #[test]
    fn a_clone_needs_one_credential_and_two_live_networks() {
        for (address, token, last_received_ms, expected) in [
            ("[2001:db8:1::1]:1", "t", 15_000, (true, true)),
            ("[2001:db8:1::1]:1", "t", 14_999, (false, true)),
            ("[2001:db8:1::1]:1", "other", 15_000, (false, false)),
            ("192.0.2.1:1", "t", 15_000, (false, false)),
            ("[2001:db8::2]:1", "t", 15_000, (false, false)),
        ] {
            let connections = vec![
                connection("[2001:db8::1]:1", "t", 10_000, 90_000),
                connection(address, token, 0, last_received_ms),
            ];
            let report = v1::ClientReport { connections, ..Default::default() };
            assert_eq!(
                (confirm(CLONED, &report).is_some(), is_undecided(CLONED, &report)),
                expected,
                "{address} {token}"
            );
        }
    }

    #[test]
    fn a_label_dismisses_one_kind_for_good_or_until_new_evidence() {
        for (key, value, expected) in [
            ("dismiss-flapping", "always", [false, true]),
            ("dismiss-cloned_credential", "7", [true, false]),
            ("dismiss-cloned_credential", "6", [false, false]),
            ("dismiss-flapping", "no", [false, false]),
            ("shared-login", "yes", [true, true]),
        ] {
            let labels = Labels::from([(key.parse().expect("a key"), value.parse().expect("a value"))]);
            assert_eq!(
                [CLONED, FLAPPING].map(|kind| is_suppressed(kind, 7_500, &labels)),
                expected,
                "{key}={value}"
            );
        }
    }

    #[test]
    fn only_the_newest_settled_client_ids_are_in_excess() {
        let tally = |(connections_max, client, connected_ms): (u32, &'static str, u64)| {
            let counted =
                vec![v1::CountedConnection { client: client.into(), connected_ms, ..Default::default() }];
            v1::ClientTally { connections: 1, connections_max, counted, ..Default::default() }
        };
        for (other, expected) in [
            ((1, "b", 2), Some(vec![2])),
            ((1, "b", 9_500), Some(vec![])),
            ((1, "a", 2), None),
            ((2, "b", 2), None),
            ((0, "b", 2), None),
        ] {
            let closed = excess(&[other, (1, "a", 1)].map(tally), 10_000);
            assert_eq!(
                closed.map(|all| all.iter().map(|one| one.connected_ms).collect()),
                expected,
                "{other:?}"
            );
        }
    }
}
