//! The servers that a scenario compares.

use anyhow::Result;
use serde::Serialize;

use super::SessionsArguments;
use super::fixture::{self, NODES};
use crate::load::ServerTarget;
use crate::messaging::traffic::MessageRoute;
use crate::report::print_json;
use crate::servers::{ClusterSize, ComparedServers, ReleaseCluster, ServerKind, TcpOrTls};
use crate::system::machine::MachineInfo;

const BESIDE: &str = "beside";

/// This release, the release of `--beside`, and mosquitto.
pub(super) struct ComparedRoutes {
    cluster: ReleaseCluster,
    beside: Option<ReleaseCluster>,
    others: ComparedServers,
}

impl ComparedRoutes {
    pub(super) async fn start(arguments: &SessionsArguments) -> Result<ComparedRoutes> {
        let cluster = fixture::start(arguments).await?;
        let (size, mut beside) = (ClusterSize { replicas: arguments.replicas, nodes: NODES }, None);
        if let Some(binary) = &arguments.beside {
            let cluster = beside.insert(ReleaseCluster::start(binary, size, arguments.worker_threads).await?);
            println!("{BESIDE:<14} {}", cluster.version());
        }
        let others = if arguments.alone { &[][..] } else { &[ServerKind::MosquittoPersistent] };
        let others = ComparedServers::start(others, None).await?;
        others.print();
        Ok(ComparedRoutes { cluster, beside, others })
    }

    /// Returns each server's name, and the route from clean publishers to persistent subscribers.
    pub(super) fn routes(&self) -> Vec<(String, MessageRoute)> {
        let route = |from: &ServerTarget, to: &ServerTarget, processes| MessageRoute {
            from: ServerTarget { is_kept: false, ..from.clone() },
            to: ServerTarget { is_kept: true, ..to.clone() },
            processes,
        };
        let [from, to] = [0, 1].map(|node| self.cluster.nodes[node].target(TcpOrTls::Tcp));
        let mut routes = vec![(ServerKind::Revoq.to_string(), route(&from, &to, self.cluster.processes()))];
        if let Some(beside) = &self.beside {
            let [from, to] = [0, 1].map(|node| beside.nodes[node].target(TcpOrTls::Tcp));
            routes.push((BESIDE.to_owned(), route(&from, &to, beside.processes())));
        }
        for server in &self.others.running {
            let target = server.target(TcpOrTls::Tcp);
            routes.push((server.kind.to_string(), route(&target, &target, vec![target.process])));
        }
        routes
    }

    /// Prints the line of JSON, and stops the servers.
    pub(super) async fn finish(
        self,
        machine: &MachineInfo,
        arguments: &SessionsArguments,
        runs: &[impl Serialize],
    ) -> Result<()> {
        let mut versions = vec![(ServerKind::Revoq.to_string(), self.cluster.version())];
        versions.extend(self.beside.iter().map(|cluster| (BESIDE.to_owned(), cluster.version())));
        versions.extend(
            self.others.running.iter().map(|server| (server.kind.to_string(), server.version.as_str())),
        );
        print_json("sessions", machine, arguments, &versions, runs)?;
        if let Some(beside) = self.beside {
            beside.stop().await?;
        }
        self.others.stop().await?;
        self.cluster.stop().await
    }
}
