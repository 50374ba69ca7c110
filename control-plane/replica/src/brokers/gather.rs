//! Collects one reply from each broker node, through whichever replica serves it.
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{self, FuturesUnordered, StreamExt as _};
use revoq_proto::v1;
use tokio::time::sleep;

use super::BrokerNodes;
use super::sessions::BrokerResponses;
use crate::fence::may_serve;

/// The pause before each repetition of a query, while a replica is silent.
const REPEAT_INTERVAL: Duration = Duration::from_millis(250);

/// A query to all broker nodes.
pub(super) struct NodeQuery<'a, T> {
    /// Returns the replies of the nodes that the replica at an address serves, or else this one, within a timeout.
    pub(super) send: &'a (dyn Fn(Option<String>) -> BoxFuture<'a, Vec<T>> + Sync),
    /// Returns the node of a reply.
    pub(super) node: fn(&T) -> u64,
    /// Whether the query has no effect, so that it may reach a node twice.
    pub(super) is_repeatable: bool,
}

impl BrokerNodes {
    /// Returns the replies in the order of their nodes. It waits for no further replica once every node has replied.
    pub(super) async fn gather<T>(&self, query: NodeQuery<'_, T>) -> BrokerResponses<T> {
        let raft = self.state.group.status();
        let others = raft.members.into_iter().filter(|member| member.node != raft.node);
        let others: Vec<String> = others.map(|member| member.address).collect();
        let mut replicas: FuturesUnordered<_> =
            others.iter().cloned().map(Some).chain([None]).map(query.send).collect();
        let mut repetitions = pin!(stream::repeat(()).then(|()| self.repeat_if_silent(&query, &others)));
        let mut pending_status = self.fencing.broker_status();
        let mut status = None;
        let mut replies = BTreeMap::new();
        loop {
            let collected = tokio::select! {
                known = &mut pending_status, if status.is_none() => {
                    status = Some(known);
                    Vec::new()
                }
                Some(collected) = replicas.next() => collected,
                Some(collected) = repetitions.next(), if query.is_repeatable => collected,
            };
            for reply in collected {
                replies.entry((query.node)(&reply)).or_insert(reply);
            }
            let Some(status) = &status else { continue };
            let missing = missing_nodes(status, &replies);
            if missing.is_empty() || replicas.is_empty() {
                return BrokerResponses { items: replies.into_values().collect(), missing };
            }
        }
    }

    /// The nodes of a replica that hangs move to the others, which must therefore be asked again.
    async fn repeat_if_silent<T>(&self, query: &NodeQuery<'_, T>, others: &[String]) -> Vec<T> {
        sleep(REPEAT_INTERVAL).await;
        let probes: Vec<_> = others.iter().map(|address| self.state.peers.probe(address)).collect();
        let mut responsive = vec![None];
        for (address, probe) in others.iter().zip(&probes) {
            if !probe.is_silent().await {
                responsive.push(Some(address.clone()));
            }
        }
        if responsive.len() > others.len() {
            return Vec::new();
        }
        join_all(responsive.into_iter().map(query.send)).await.into_iter().flatten().collect()
    }
}

/// Returns the names of the nodes that may have sessions, but have no reply.
fn missing_nodes<T>(status: &[v1::NodeStatus], replies: &BTreeMap<u64, T>) -> Vec<String> {
    let silent = status.iter().filter(|broker| may_serve(broker) && !replies.contains_key(&broker.node));
    Vec::from_iter(silent.map(|broker| broker.name.clone()).collect::<BTreeSet<_>>())
}
