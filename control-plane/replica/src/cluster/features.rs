//! Checks that every node supports a feature before its first use.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use futures_util::future::join_all;
use revoq_consensus::Member;
use revoq_credentials::{Feature, Node, NodeId, NodeKind, features};
use revoq_proto::v1;
use revoq_state::query;
use tokio::time::timeout;
use tonic::Code;

use crate::cluster::Cluster;
use crate::error::Error;

/// How long another replica may take to report its features and those of its brokers.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A replica adds these names to the features that it reports, if it has a hold, and if a broker node has presented a
/// revision that the latest recovery lost.
pub(super) const HOLD: &str = "upgrade-hold";
const LOST_VIEW: &str = "lost-view";

/// The features that each node reported. Nodes that did not report are absent.
#[derive(Default)]
pub struct NodeFeatures(BTreeMap<u64, Vec<String>>);

impl NodeFeatures {
    /// Returns whether each node reported `name`.
    pub(super) fn support_for(&self, name: &str) -> BTreeMap<u64, bool> {
        self.0.iter().map(|(node, known)| (*node, known.iter().any(|known| known == name))).collect()
    }

    pub(super) fn any_reports(&self, name: &str) -> bool {
        self.0.values().flatten().any(|known| known == name)
    }

    /// Whether a broker node has shown that the latest recovery lost a change.
    pub fn has_lost_view(&self) -> bool {
        self.any_reports(LOST_VIEW)
    }

    /// Returns the nodes whose report lacks a feature.
    fn without(&self, feature: Feature) -> BTreeSet<u64> {
        self.support_for(feature.name())
            .into_iter()
            .filter_map(|(node, has)| (!has).then_some(node))
            .collect()
    }

    /// Returns whether each node supports every feature of this binary.
    pub(super) fn upgraded(&self) -> BTreeMap<u64, bool> {
        self.0.keys().map(|node| (*node, self.lacks(*node).is_empty())).collect()
    }

    /// Returns the features that this binary supports and the node does not.
    pub fn lacks(&self, node: u64) -> Vec<String> {
        let Some(known) = self.0.get(&node) else { return Vec::new() };
        features::known().into_iter().filter(|name| !known.contains(name)).collect()
    }
}

impl Cluster {
    /// Queries all replicas concurrently for their features and those of the brokers they serve.
    #[boxed]
    pub async fn node_features(&self) -> NodeFeatures {
        let status = self.state.group.status();
        let others = status.members.iter().filter(|member| member.node != status.node);
        let mut known = self.local_broker_features();
        known.0.insert(status.node, self.reported_features());
        for answer in join_all(others.map(|member| self.features_of(member))).await.into_iter().flatten() {
            known.0.extend(answer);
        }
        known
    }

    fn reported_features(&self) -> Vec<String> {
        let flags = [(HOLD, self.upgrade.is_held()), (LOST_VIEW, self.fencing.links.reports.has_lost_view())];
        let mut names = features::known();
        names.extend(flags.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| name.to_owned()));
        names
    }

    /// Returns the features of the brokers that this replica serves.
    fn local_broker_features(&self) -> NodeFeatures {
        let brokers = self.fencing.watchers.all();
        let served = brokers.iter().map(|watcher| (watcher.node.0, watcher.features.clone()));
        NodeFeatures(self.fencing.watchers.waiting().into_iter().chain(served).collect())
    }

    /// Builds the response to another replica's query.
    pub(crate) fn features_for_peer(&self) -> v1::PeerFeaturesReply {
        let brokers = self.local_broker_features().0.into_iter();
        v1::PeerFeaturesReply {
            features: self.reported_features(),
            brokers: brokers.map(|(node, features)| v1::BrokerFeatures { node, features }).collect(),
        }
    }

    async fn features_of(&self, member: &Member) -> Option<Vec<(u64, Vec<String>)>> {
        let mut client = self.state.peers.client(&member.address).ok()?;
        match timeout(RESPONSE_TIMEOUT, client.features(v1::PeerFeaturesRequest {})).await.ok()? {
            Ok(reply) => {
                let reply = reply.into_inner();
                let brokers = reply.brokers.into_iter().map(|broker| (broker.node, broker.features));
                Some(brokers.chain([(member.node, reply.features)]).collect())
            }
            // A replica of the first release must prevent the migration of its data.
            Err(status) if status.code() == Code::Unimplemented => Some(vec![(member.node, Vec::new())]),
            Err(_) => None,
        }
    }

    /// Whether a connected broker node supports a feature.
    pub(crate) async fn is_supported_by_a_broker(&self, feature: Feature) -> bool {
        let replicas = self.state.group.status().members;
        let mut nodes = self.node_features().await.0.into_iter();
        nodes.any(|(node, known)| {
            replicas.iter().all(|replica| replica.node != node)
                && known.iter().any(|name| name == feature.name())
        })
    }

    /// Fails if a replica or a leased broker node may not support a feature.
    pub(super) async fn require_support(&self, feature: Feature, known: &NodeFeatures) -> Result<(), Error> {
        let mut behind = self.unreported_nodes(known).await?;
        behind.extend(known.without(feature));
        reject_unsupported(feature, &behind, &query::nodes(&self.state.stale_read()?)?)
    }

    /// Fails unless every replica supports a feature.
    #[boxed]
    pub async fn require_of_replicas(&self, feature: Feature) -> Result<(), Error> {
        if self.state.is_in_use(feature) {
            return Ok(());
        }
        let support = self.node_features().await.support_for(feature.name());
        let members = self.state.group.status().members.into_iter().map(|member| member.node);
        let behind = members.filter(|node| support.get(node) != Some(&true)).collect();
        reject_unsupported(feature, &behind, &query::nodes(&self.state.stale_read()?)?)
    }

    /// Returns the replicas and leased brokers that have not reported their features.
    async fn unreported_nodes(&self, known: &NodeFeatures) -> Result<BTreeSet<u64>, Error> {
        let members: Vec<u64> = self.state.group.status().members.iter().map(|member| member.node).collect();
        let leases = self
            .fencing
            .broker_leases()
            .await
            .map_err(|status| Error::Unavailable(status.message().to_owned()))?;
        let reader = self.state.stale_read()?;
        // A restored cluster that awaits its audit replay has granted no lease, although a new leader
        // presumes that every broker node holds a lease.
        let gives_leases = query::restored(&reader)?.is_none();
        let holds_lease = |node: NodeId| {
            gives_leases && leases.iter().any(|lease| lease.node == node.0 && lease.status == "fresh")
        };
        let nodes = query::nodes(&reader)?;
        let matters = nodes.into_iter().filter(|node| match node.kind {
            NodeKind::Replica => members.contains(&node.id.0),
            NodeKind::Broker => holds_lease(node.id),
        });
        Ok(matters.map(|node| node.id.0).filter(|node| !known.0.contains_key(node)).collect())
    }
}

/// `rows` only supply names, because this replica may not have applied the join of a node that another one serves.
fn reject_unsupported(feature: Feature, behind: &BTreeSet<u64>, rows: &[Node]) -> Result<(), Error> {
    if behind.is_empty() {
        return Ok(());
    }
    let name = |id: &u64| match rows.iter().find(|row| row.id.0 == *id) {
        Some(row) => format!("{} {} (node {id})", row.kind, row.name),
        None => format!("node {id}"),
    };
    let names: Vec<_> = behind.iter().map(name).collect();
    Err(Error::Precondition(format!(
        "nothing changed: this needs {feature}, which {} may not support yet; upgrade every node, start those that are \
         stopped, and remove nodes that are permanently down (`revoqctl cluster status` shows them)",
        names.join(", ")
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_lacks_a_feature_counts_before_it_has_a_row() {
        let reports = NodeFeatures([(1, features::known()), (7, Vec::new())].into());
        let refusal =
            reject_unsupported(Feature::Jwt, &reports.without(Feature::Jwt), &[]).expect_err("refuses");
        assert!(refusal.to_string().contains("which node 7 may not support"), "{refusal}");
    }
}
