//! Clients that connect and disconnect as fast as the log allows, without sockets or handshakes.

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use revoq_message_log::{Outcome, Position};
use revoq_proto::client::Tls;

use super::commands;
use crate::servers::ReleaseCluster;
use crate::servers::simulated_node::{SimulatedNode, encode};

const CLIENTS_PER_BATCH: usize = 250;
const BATCHES_IN_FLIGHT: usize = 16;

pub(super) struct LogClient {
    node: SimulatedNode,
    /// The log position of the latest response.
    pub(super) last: Position,
}

impl LogClient {
    /// Joins the cluster, and opens a stream to the leader. Also returns the new node's identity.
    pub(super) async fn join(cluster: &ReleaseCluster) -> Result<(Tls, LogClient)> {
        let node = SimulatedNode::join(cluster, 0).await?;
        Ok((node.identity.clone(), LogClient { node, last: Position::START }))
    }

    /// Each client claims a persistent session, subscribes to its own topic if `subscribes`, and disconnects.
    pub(super) async fn connect_and_disconnect(
        &mut self,
        clients: Range<usize>,
        subscribes: bool,
    ) -> Result<Duration> {
        let begun = Instant::now();
        let clients = Vec::from_iter(clients);
        let batches =
            stream::iter(clients.chunks(CLIENTS_PER_BATCH)).map(|batch| self.serve(batch, subscribes));
        let positions: Vec<_> = batches.buffer_unordered(BATCHES_IN_FLIGHT).try_collect().await?;
        self.last = positions.into_iter().fold(self.last, Position::max);
        Ok(begun.elapsed())
    }

    /// Returns the position of the last response.
    async fn serve(&self, clients: &[usize], subscribes: bool) -> Result<Position> {
        let name = |client| format!("client-{client}");
        let terms = commands::terms();
        let mut next = Vec::new();
        let claims = clients.iter().map(|client| encode(&commands::claim(&name(client)))).collect();
        for (client, (_, outcome)) in clients.iter().zip(self.node.submit(&[], claims).await?) {
            let Outcome::Claimed { session, claim, .. } = outcome else {
                bail!("the claim of client {client} was rejected: {outcome:?}")
            };
            if subscribes {
                next.push(encode(&commands::subscribe(session, claim, &format!("devices/{client}"), &terms)));
            }
            next.push(encode(&commands::detach(&name(client), claim)));
        }
        self.node.submit(&[], next).await?.into_iter().try_fold(Position::START, |_, (position, outcome)| {
            ensure!(matches!(outcome, Outcome::Done | Outcome::Subscribed { .. }), "rejected: {outcome:?}");
            Ok(position)
        })
    }
}
