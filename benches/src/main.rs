//! `revoq-bench`: the load generator.
//!
//! It starts its own cluster on loopback, with real TLS, real fsync and clients in separate processes, and
//! prints a table and one line of JSON. Only `cluster`, `cleanup` and `fleet --context` use an existing
//! cluster.

mod client;
mod connections;
mod consensus;
mod credentials;
mod devices;
mod load;
mod messaging;
mod observers;
mod recovery;
mod remote;
mod report;
mod servers;
mod system;
mod watch;

use std::io::IsTerminal as _;

use clap::{Parser, Subcommand};

use credentials::{admission, lifecycle, revoke, start, successors};
use messaging::{
    bridge, commands, mesh, messages, persistent, publishers, scale, sessions, tenants, webhooks,
};
use recovery::{archive, failover, fleet, partition, storm};
use watch::watchers;

/// The same allocator as in the replica and broker node binaries.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Measures Revoq on this machine, or loads an existing cluster.
#[derive(Parser)]
#[command(name = "revoq-bench", version)]
struct BenchArguments {
    #[command(subcommand)]
    command: BenchCommand,
}

#[derive(Subcommand)]
enum BenchCommand {
    /// Measure the time from a suspension until sessions are cut and sockets are closed, compared with a
    /// baseline from the same run.
    Revoke(revoke::RevokeArguments),
    /// Compare the CPU time of handshakes and the time to the fence with another release.
    Admission(admission::AdmissionArguments),
    /// Count the rows and changes of denying a CA above a million renewed certificates.
    Successors(successors::SuccessorsArguments),
    /// Measure the import of a large CRL, suspensions meanwhile, and the same CRL with one more entry.
    Crl(lifecycle::crl::CrlArguments),
    /// Measure the import of many certificates, their revocation from a file, and suspensions meanwhile.
    Bulk(lifecycle::bulk::BulkArguments),
    /// Measure how fast certificates are issued, with a sealed key and with one in Vault or an HSM.
    Issue(lifecycle::issue::IssueArguments),
    /// Measure the time from a commit to the last ack of a thousand brokers, and their load on the replicas.
    Watch(watch::WatchArguments),
    /// Measure the time until a new broker is ready, with a million certificates.
    Start(start::StartArguments),
    /// Measure the cost per delivered message of a broker node and of other servers.
    Messages(messages::MessagesArguments),
    /// Compare the cost of a delivery on another broker node with one on the publisher's node.
    Mesh(mesh::MeshArguments),
    /// Measure the cost of replicated persistent sessions.
    Sessions(sessions::SessionsArguments),
    /// Measure the cost of messages to persistent sessions, compared with another release and other servers.
    Persistent(persistent::PersistentArguments),
    /// Measure the CPU cost of `publisher_identity`: on against off, and off against another build.
    Publishers(publishers::PublishersArguments),
    /// Measure a quiet tenant beside each of the most expensive workloads of another, and beside one with a rate quota.
    Tenants(tenants::TenantsArguments),
    /// Compare the rate of a webhook with that of a persistent MQTT subscriber.
    Webhooks(webhooks::WebhooksArguments),
    /// Measure the rate and latency of commands through REST and gRPC, with and without waiting for the reply.
    Commands(commands::CommandsArguments),
    /// Compare the rate of a bridge with that of mosquitto's own bridge, in both directions.
    Bridge(bridge::BridgeArguments),
    /// Measure how the cost per delivery and per connect grows with the number of broker nodes.
    Scale(scale::ScaleArguments),
    /// Take a fleet of devices through outages, and check that all get online again.
    Fleet(Box<fleet::FleetArguments>),
    /// Measure the waits while a replica is killed or frozen, compared with another release, and while a disk hangs.
    Failover(failover::FailoverArguments),
    /// Measure the lag of the archive, its cost for fences, or the time to restore it.
    Archive(archive::ArchiveArguments),
    /// Interrupt the link between two broker nodes, and measure the time until buffered messages arrive.
    Partition(partition::PartitionArguments),
    /// Kill a broker node, and measure the time until its clients are served again and suspensions meanwhile.
    Storm(storm::StormArguments),
    /// Measure the cost of handshakes and idle connections for a broker node and for other servers.
    Connections(connections::ConnectionsArguments),
    /// Fill one broker node with devices, and measure how listing, suspending and draining them delays other clients.
    Node(connections::node::NodeArguments),
    /// Measure the cost of storing a message on the replicas.
    Consensus(consensus::ConsensusArguments),
    /// Measure connects, delivery and revocation on an existing cluster, in a temporary tenant.
    Cluster(remote::ClusterArguments),
    /// Merge the results of several `cluster` workers into one report.
    Report(remote::ReportArguments),
    /// List or delete the tenants that killed `cluster` workers left behind.
    Cleanup(remote::CleanupArguments),
    /// Internal: a process of devices that `fleet` and `storm` start.
    #[command(hide = true)]
    Devices,
    /// Internal: a process of clients for the benchmarks of messages and connections.
    #[command(hide = true)]
    Load,
    /// Internal: a process of brokers that `watch` starts.
    #[command(hide = true)]
    Watchers,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt()
        .with_env_filter("warn,openraft=off,revoq_consensus=off")
        .with_writer(std::io::stderr)
        .init();
    // Without options, `fleet` is the process of clients that `revoke` starts.
    if std::env::args_os().skip(1).eq(["fleet"]) && !std::io::stdin().is_terminal() {
        return observers::worker().await;
    }
    match BenchArguments::parse().command {
        BenchCommand::Revoke(arguments) => revoke::run(&arguments).await,
        BenchCommand::Admission(arguments) => Box::pin(admission::run(&arguments)).await,
        BenchCommand::Successors(arguments) => successors::run(&arguments),
        BenchCommand::Crl(arguments) => Box::pin(lifecycle::crl::run(&arguments)).await,
        BenchCommand::Bulk(arguments) => Box::pin(lifecycle::bulk::run(&arguments)).await,
        BenchCommand::Issue(arguments) => Box::pin(lifecycle::issue::run(&arguments)).await,
        BenchCommand::Watch(arguments) => Box::pin(watch::run(&arguments)).await,
        BenchCommand::Start(arguments) => Box::pin(start::run(&arguments)).await,
        BenchCommand::Messages(arguments) => Box::pin(messages::run(&arguments)).await,
        BenchCommand::Mesh(arguments) => Box::pin(mesh::run(&arguments)).await,
        BenchCommand::Sessions(arguments) => Box::pin(sessions::run(&arguments)).await,
        BenchCommand::Persistent(arguments) => Box::pin(persistent::run(&arguments)).await,
        BenchCommand::Publishers(arguments) => Box::pin(publishers::run(&arguments)).await,
        BenchCommand::Tenants(arguments) => Box::pin(tenants::run(&arguments)).await,
        BenchCommand::Webhooks(arguments) => Box::pin(webhooks::run(&arguments)).await,
        BenchCommand::Commands(arguments) => Box::pin(commands::run(&arguments)).await,
        BenchCommand::Bridge(arguments) => Box::pin(bridge::run(&arguments)).await,
        BenchCommand::Scale(arguments) => Box::pin(scale::run(&arguments)).await,
        BenchCommand::Fleet(arguments) => Box::pin(fleet::run(&arguments)).await,
        BenchCommand::Failover(arguments) => Box::pin(failover::run(&arguments)).await,
        BenchCommand::Archive(arguments) => Box::pin(archive::run(&arguments)).await,
        BenchCommand::Partition(arguments) => Box::pin(partition::run(&arguments)).await,
        BenchCommand::Storm(arguments) => Box::pin(storm::run(&arguments)).await,
        BenchCommand::Connections(arguments) => Box::pin(connections::run(&arguments)).await,
        BenchCommand::Node(arguments) => Box::pin(connections::node::run(&arguments)).await,
        BenchCommand::Consensus(arguments) => consensus::run(&arguments).await,
        BenchCommand::Cluster(arguments) => Box::pin(remote::run(&arguments)).await,
        BenchCommand::Report(arguments) => remote::merge(&arguments),
        BenchCommand::Cleanup(arguments) => Box::pin(remote::cleanup(&arguments)).await,
        BenchCommand::Load => load::worker().await,
        BenchCommand::Devices => devices::worker().await,
        BenchCommand::Watchers => Box::pin(watchers::worker()).await,
    }
}
