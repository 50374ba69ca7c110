//! The rules for findings, and for connections beyond a device's limit.

use std::collections::{BTreeMap, BTreeSet};

use revoq_api::shortened;
use revoq_credentials::Labels;
use revoq_proto::diagnostics::{SHARED_LOGIN, network_id};
use revoq_proto::v1;

use super::reports::ip;

const CLONED: &str = "cloned_credential";
const CONFLICT: &str = "client_id_conflict";
const FLAPPING: &str = "flapping";
const DENIALS: &str = "policy_denials";
pub(super) const KINDS: [&str; 4] = [CLONED, CONFLICT, FLAPPING, DENIALS];

const TAKEOVERS_MIN: u64 = 10;
const SHORT_CONNECTIONS_MIN: u64 = 20;
const DENIALS_MIN: u64 = 10;
/// A device that changes its address may use its old connection for this long, in milliseconds.
const HANDOVER_MS: u64 = 5_000;
/// A younger connection may be the successor of one that has just closed on another node.
const SETTLING_MS: u64 = 1_000;

/// Returns whether a device's labels rule out a kind of finding.
pub fn is_suppressed(kind: &str, labels: &Labels) -> bool {
    let is_yes = |text: &str| ["yes", "true"].iter().any(|yes| text.eq_ignore_ascii_case(yes));
    [CLONED, FLAPPING].contains(&kind)
        && labels.iter().any(|label| label.0.as_str() == SHARED_LOGIN && is_yes(label.1.as_str()))
}

/// Returns the kinds of finding that a client's tallies, one from each node, may amount to.
pub(super) fn suspected(tallies: &[v1::ClientTally]) -> impl Iterator<Item = &'static str> + use<> {
    let mut recent = v1::ClientCounters::default();
    tallies.iter().for_each(|tally| recent += tally.recent.unwrap_or_default());
    let mut networks = tallies.iter().filter(|tally| tally.connections > 0).map(|tally| tally.network);
    let is_spread = networks.next().is_some_and(|first| first == 0 || networks.any(|other| other != first));
    let applies = [
        is_spread,
        recent.takeovers >= TAKEOVERS_MIN,
        recent.short_connections >= SHORT_CONNECTIONS_MIN,
        recent.denials >= DENIALS_MIN,
    ];
    KINDS.into_iter().zip(applies).filter_map(|(kind, applies)| applies.then_some(kind))
}

/// Returns the evidence and the next step for a suspected kind, if the report confirms it.
pub(super) fn confirm(kind: &str, report: &v1::ClientReport) -> Option<(String, &'static str)> {
    let recent = report.recent.unwrap_or_default();
    let events = |kind: &'static str| report.history.iter().filter(move |event| event.kind == kind);
    Some(match kind {
        CLONED => {
            let (credential, addresses, _) = overlaps(report).find(|(.., is_proven)| *is_proven)?;
            let next_step = "Suspend the device, and replace its credential. If the login is shared on purpose, give the \
                             device the label shared-login=yes.";
            (
                format!("One {credential} was in use from {} at the same time.", addresses.join(" and ")),
                next_step,
            )
        }
        CONFLICT => {
            let takeovers = || events("disconnected").filter(|event| event.reason == "taken_over");
            let addresses: BTreeSet<_> =
                takeovers().filter_map(|event| Some(ip(&event.address)?.to_string())).take(4).collect();
            let (id, addresses) =
                (shortened(&takeovers().next()?.client_id), Vec::from_iter(addresses).join(" and "));
            let evidence = format!(
                "Connections from {addresses} took the client ID `{id}` from each other {} times within 10 minutes.",
                recent.takeovers
            );
            (
                evidence,
                "Give each client its own ID. If there should be only one, its credential may have been copied.",
            )
        }
        FLAPPING => {
            let (count, last) = (recent.short_connections, events("disconnected").next()?);
            let evidence = format!(
                "Within 10 minutes, {count} connections lasted less than a minute. The last ended with {}.",
                last.reason
            );
            (
                evidence,
                "Check the client's network, and make it keep its connection open or back off before it reconnects.",
            )
        }
        _ => {
            let v1::ClientEvent { reason, topic, detail, .. } = events("denied").next()?;
            let request = format!("{reason} {topic}");
            let evidence = format!(
                "Within 10 minutes, {} requests were denied. The last was `{}` ({detail}).",
                recent.denials,
                request.trim_end()
            );
            (evidence, "Correct the client or its policy. If it has no reason for such requests, suspend it.")
        }
    })
}

/// Returns whether a clone may still be confirmed, by the next packet of an older connection.
pub(super) fn is_undecided(kind: &str, report: &v1::ClientReport) -> bool {
    kind == CLONED && overlaps(report).next().is_some()
}

/// Returns the pairs of connections with one credential from different networks, and whether the older one has
/// shown that it is alive. Until then, it may be the remains of an address change.
fn overlaps(report: &v1::ClientReport) -> impl Iterator<Item = (&'static str, [&str; 2], bool)> {
    let all = &report.connections;
    let pairs =
        all.iter().enumerate().flat_map(|(index, new)| all[index + 1..].iter().map(move |old| (new, old)));
    pairs.filter_map(|(new, old)| {
        let (a, b) = (new.session.as_ref()?, old.session.as_ref()?);
        let credentials = [
            ("certificate", &a.fingerprint[..], &b.fingerprint[..]),
            ("password", &a.password, &b.password),
            ("token", &a.token, &b.token),
            ("JWT", a.jwt_id.as_bytes(), b.jwt_id.as_bytes()),
        ];
        let (credential, ..) = credentials.into_iter().find(|(_, a, b)| !a.is_empty() && a == b)?;
        let is_proven = old.last_received_ms >= a.connected_ms + HANDOVER_MS;
        (ip(&a.address).map(network_id) != ip(&b.address).map(network_id)).then_some((
            credential,
            [b.address.as_str(), &a.address],
            is_proven,
        ))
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
        v1::ClientConnection { session: Some(session), last_received_ms, total: None }
    }

    #[test]
    fn a_clone_needs_one_credential_and_two_live_networks() {
        for (address, token, last_received_ms, expected) in [
            ("192.0.2.1:1", "t", 15_000, (true, true)),
            ("192.0.2.1:1", "t", 14_999, (false, true)),
            ("192.0.2.1:1", "other", 15_000, (false, false)),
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
