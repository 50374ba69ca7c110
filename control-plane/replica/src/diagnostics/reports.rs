//! Merges the reports that several broker nodes give of one client.

use std::cmp::Reverse;
use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};

use async_recursion::async_recursion as boxed;
use revoq_proto::diagnostics::ClientKey;
use revoq_proto::v1;
use revoq_proto::v1::inquiry::{Query, Report};

use crate::brokers::BrokerNodes;
use crate::brokers::sessions::BrokerResponses;

/// The contents of a report. Each level includes the earlier ones.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub enum Detail {
    Counters,
    /// Unlike the next level, this lists recently closed connections too.
    History,
    Subscriptions,
}

/// Returns one report for each key, in order. That of an unknown client is empty.
#[boxed]
pub async fn gather(
    brokers: &BrokerNodes,
    keys: &[ClientKey],
    detail: Detail,
) -> BrokerResponses<v1::ClientReport> {
    let with_history = detail >= Detail::History;
    let with_activity = detail >= Detail::Subscriptions;
    let query = Report { keys: ClientKey::join(keys.to_vec()), with_history, with_activity };
    let BrokerResponses { items: replies, missing } = brokers.inquire(Query::Report(query)).await;
    let mut items = vec![v1::ClientReport::default(); keys.len()];
    for reply in replies {
        for mut report in reply.reports {
            report.history.iter_mut().for_each(|event| event.node_name.clone_from(&reply.node_name));
            if let Some(sum) = items.get_mut(report.index as usize) {
                *sum = merge(std::mem::take(sum), report);
            }
        }
    }
    BrokerResponses { items, missing }
}

/// Combines two reports. Connections and events are then sorted newest first, and findings gravest first.
pub fn merge(mut sum: v1::ClientReport, other: v1::ClientReport) -> v1::ClientReport {
    sum.client = sum.client.or(other.client);
    *sum.recent.get_or_insert_default() += other.recent.unwrap_or_default();
    *sum.total.get_or_insert_default() += other.total.unwrap_or_default();
    sum.last_disconnect =
        sum.last_disconnect.into_iter().chain(other.last_disconnect).max_by_key(|last| last.time_ms);
    sum.connections_count += other.connections_count;
    sum.connections.extend(other.connections);
    sum.connections.sort_by_key(|one| Reverse(one.session.as_ref().map(|session| session.connected_ms)));
    sum.findings = latest_findings(sum.findings.into_iter().chain(other.findings).collect());
    let mut events: Vec<_> = std::mem::take(&mut sum.history).into_iter().chain(other.history).collect();
    events.sort_by_key(|event| Reverse(event.last_ms));
    let mut places: HashMap<_, usize> = HashMap::new();
    for event in events {
        match places.entry(repeat_key(&event)) {
            Entry::Occupied(place) => {
                let later = &mut sum.history[*place.get()];
                later.count += event.count;
                later.first_ms = later.first_ms.min(event.first_ms);
            }
            Entry::Vacant(place) => {
                place.insert(sum.history.len());
                sum.history.push(event);
            }
        }
    }
    sum
}

/// Keeps the latest copy of each finding, gravest first.
pub fn latest_findings(mut findings: Vec<v1::Finding>) -> Vec<v1::Finding> {
    let mut seen = HashSet::new();
    findings.sort_by_key(v1::Finding::rank);
    findings
        .retain(|finding| seen.insert((finding.client.as_ref().map(ClientKey::from), finding.kind.clone())));
    findings
}

/// Events with the same key are repeats of each other.
fn repeat_key(event: &v1::ClientEvent) -> ([String; 4], Option<IpAddr>) {
    ([&event.kind, &event.reason, &event.detail, &event.topic].map(String::clone), ip(&event.address))
}

/// Returns an address without its port.
pub fn ip(address: &str) -> Option<IpAddr> {
    address.parse::<SocketAddr>().ok().map(|address| address.ip())
}
