//! `revoqctl node`: drains and rebalances broker nodes, and declares them dead.
use std::time::Duration;

use clap::Subcommand;
use revoq_api::is_replaced;
use revoq_proto::v1;
use revoq_proto::v1::cluster_client::ClusterClient;
use revoq_proto::v1::nodes_client::NodesClient;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::api::{ControlPlaneClient, rpc};
use crate::app::CommandContext;
use crate::archived::{self, ArchiveTarget};
use crate::commands::arguments::ttl_ms;
use crate::commands::revocation::transition::{prompt_yes, require_interactive};
use crate::error::Error;
use crate::output::rows;
use crate::parse;
use crate::progress::ProgressIndicator;
use crate::view::{NodeDrainResult, RebalanceResult};

/// How long `--wait` continues after the drain duration, for example until an unreachable node is fenced.
const DRAIN_GRACE: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Drain broker nodes, rebalance their sessions, or declare one dead
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// Stop a broker node from accepting clients, and move its clients to other nodes
    ///
    /// The node keeps running. It stays drained until `node undrain`, even across restarts.
    Drain {
        /// The node's name or number, as shown by `cluster nodes`
        node: String,
        /// Spread the disconnects evenly over this duration
        #[arg(long, value_parser = parse::duration, default_value = "5m", value_name = "DURATION")]
        duration: Duration,
        /// Wait until the node has no sessions; exit with code 7 if some remain
        #[arg(long)]
        wait: bool,
        /// Also wait, for up to a minute, until the drain is in the continuous archive
        #[arg(long, requires = "wait")]
        archived: bool,
    },
    /// Return a drained broker node to service
    Undrain {
        /// The node's name or number, as shown by `cluster nodes`
        node: String,
    },
    /// Disconnect clients from broker nodes that have more than their share of sessions
    ///
    /// The clients reconnect through your load balancer. Nodes with fewer sessions are not affected.
    Rebalance {
        /// Spread the disconnects evenly over this duration
        #[arg(long, value_parser = parse::duration, default_value = "10m", value_name = "DURATION")]
        duration: Duration,
        /// Show how many sessions would be disconnected, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Declare that a broker node is not running, so that fences stop waiting for it
    ///
    /// Use this only if you know that its machine is off or its process is gone. A node that is merely unreachable
    /// keeps serving revoked devices until its grace period ends.
    DeclareDead {
        /// The node's number, as shown by `cluster nodes` and `--wait`. After a recovery, 0 stands for all broker
        /// nodes that the cluster does not know
        node: u64,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`], [`Error::DrainTimeout`].
pub async fn run(app: &mut CommandContext<'_>, command: NodeCommand) -> Result<(), Error> {
    match command {
        NodeCommand::Drain { node, duration, wait, archived } => {
            drain(app, node, duration, DrainWait { empty: wait, archived }).await
        }
        NodeCommand::DeclareDead { node, yes } => declare_dead(app, node, yes).await,
        NodeCommand::Undrain { node } => {
            let call = rpc!(NodesClient::undrain);
            let response = app.api()?.change(v1::UndrainNodeRequest { node }, call).await?;
            let undrained =
                NodeDrainResult { name: response.name, revision: response.revision, is_empty: None };
            app.output.document_or_text(&undrained, || format!("{} accepts clients again\n", undrained.name))
        }
        NodeCommand::Rebalance { duration, dry_run } => {
            let request = v1::RebalanceRequest { duration_ms: ttl_ms(Some(duration)), dry_run };
            let call = rpc!(NodesClient::rebalance);
            let rebalance = RebalanceResult::new(app.api()?.change(request, call).await?, dry_run);
            app.output.document_or_text(&rebalance, || rebalance.summary() + &rows(&rebalance.nodes))
        }
    }
}

async fn declare_dead(app: &mut CommandContext<'_>, node: u64, yes: bool) -> Result<(), Error> {
    let api = app.api()?;
    let call = rpc!(NodesClient::declare_dead);
    if !yes {
        let name = api.change(v1::DeclareDeadRequest { node, dry_run: true }, call).await?.name;
        let preview = format!(
            "Fences will stop waiting for {name} (node {node}), without proof. If it is still running, it may serve \
             revoked devices although --wait has returned."
        );
        require_interactive(app, &preview)?;
        prompt_yes(app, &preview)?;
    }
    let v1::DeclareDeadResponse { revision, name } =
        api.change(v1::DeclareDeadRequest { node, dry_run: false }, call).await?;
    let text = format!("{name} (node {node}) is declared dead; revision {revision}\n");
    app.output.document_or_text(&DeclaredDead { node, name, revision }, || text)
}

#[derive(Serialize)]
struct DeclaredDead {
    node: u64,
    name: String,
    revision: u64,
}

/// The completion conditions of `node drain`.
#[derive(Clone, Copy)]
struct DrainWait {
    empty: bool,
    archived: bool,
}

async fn drain(
    app: &mut CommandContext<'_>,
    node: String,
    duration: Duration,
    wait: DrainWait,
) -> Result<(), Error> {
    let api = app.api()?.quiet();
    let request = v1::DrainNodeRequest { node, duration_ms: ttl_ms(Some(duration)) };
    let v1::DrainNodeResponse { revision, name } = api.change(request, rpc!(NodesClient::drain)).await?;
    let is_empty =
        if wait.empty { Some(until_empty(&api, &name, duration + DRAIN_GRACE).await) } else { None };
    let drained = NodeDrainResult { name, revision, is_empty };
    app.output.document_or_text(&drained, || match is_empty {
        Some(true) => format!("{} is drained and has no sessions left\n", drained.name),
        _ => format!("{} is draining: it rejects new clients and disconnects its own\n", drained.name),
    })?;
    if is_empty == Some(false) {
        return Err(Error::DrainTimeout { node: drained.name });
    }
    if wait.archived {
        archived::require(Some(
            &archived::wait(&api, revision, ArchiveTarget::Revision, Some(DRAIN_GRACE)).await,
        ))?;
    }
    Ok(())
}

/// Waits until the broker nodes with this name have no sessions, ignoring their predecessors. Returns `false` on
/// timeout.
async fn until_empty(api: &ControlPlaneClient, name: &str, limit: Duration) -> bool {
    let deadline = Instant::now() + limit;
    let progress = ProgressIndicator::spinner(format!("sessions on {name}:"));
    let mut pause = RETRY_PAUSE;
    let mut is_first = true;
    while Instant::now() < deadline {
        // Ignore errors: the drain is committed, and a replica may respond before the deadline.
        if let Ok(status) = api.read(v1::ClusterStatusRequest {}, rpc!(ClusterClient::status)).await {
            let is_meant = |node: &&v1::NodeStatus| {
                node.kind() == v1::NodeKind::Broker && node.name == name && !is_replaced(node, &status.nodes)
            };
            let left: u64 = status.nodes.iter().filter(is_meant).map(sessions_left).sum();
            progress.set(left);
            // Nodes report their sessions three times per lease, so the first count may be stale.
            if left == 0 && !is_first {
                return true;
            }
            pause = Duration::from_millis(status.lease_ms / 2);
            is_first = false;
        }
        sleep(pause).await;
    }
    false
}

fn sessions_left(node: &v1::NodeStatus) -> u64 {
    match node.status.as_str() {
        "fresh" => node.sessions,
        "fenced" | "gone" => 0,
        // The count is unknown, so assume that sessions remain.
        _ => node.sessions.max(1),
    }
}
