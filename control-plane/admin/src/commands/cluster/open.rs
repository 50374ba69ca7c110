//! `revoqctl cluster open`: shows how far a recovery reached, and opens the cluster.

use std::time::{Duration, Instant};

use clap::Args;
use revoq_credentials::records::node_fence::{UNKNOWN_BROKERS, UNKNOWN_BROKERS_ADVICE};
use revoq_proto::v1;
use revoq_proto::v1::cluster_client::ClusterClient;
use revoq_proto::v1::nodes_client::NodesClient;
use revoq_proto::v1::restores_client::RestoresClient;
use serde::Serialize;

use crate::api::rpc;
use crate::app::CommandContext;
use crate::commands::revocation::transition::{
    confirm_irreversible, is_interactive, prompt_yes, require_interactive,
};
use crate::error::{Error, exit};
use crate::view::Timestamp;

/// How long to wait for the broker nodes to reconnect.
const RECONNECT_TIME: Duration = Duration::from_secs(60);

/// The arguments of `cluster open`.
#[derive(Clone, Copy, Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub struct OpenClusterArgs {
    /// Show the revision, time and digest that were restored, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Declare that the old cluster made no later change, as in a planned move
    #[arg(long)]
    nothing_lost: bool,
    /// Declare that `cluster nodes` lists every broker node that is running, so that fences wait for no other
    #[arg(long)]
    no_other_brokers: bool,
}

#[derive(Serialize)]
struct OpenClusterResult {
    dry_run: bool,
    revision: u64,
    time: Option<Timestamp>,
    digest: Option<String>,
    was_pending: bool,
    warnings: Vec<String>,
}

/// Broker nodes without a view wait while the others report the denials that the recovery lost.
pub(in crate::commands) const DEVICES_CAN_CONNECT: &str =
    "devices can connect once the broker nodes are ready, which can take about 15 s";

impl OpenClusterResult {
    fn summary(&self) -> String {
        let time = self.time.as_ref().map_or_default(|time| format!(" of {time}"));
        let digest = self.digest.as_ref().map_or_default(|digest| format!(", digest {digest}"));
        let outcome = match (self.was_pending, self.dry_run) {
            (false, _) => "the cluster is already open",
            (true, true) => {
                "any later change is lost, so a credential that was denied later may be valid again"
            }
            (true, false) => &format!("the cluster is open, and {DEVICES_CAN_CONNECT}"),
        };
        format!("recovered up to revision {}{time}{digest}\n{outcome}\n", self.revision)
    }
}

pub(super) async fn run(app: &mut CommandContext<'_>, arguments: OpenClusterArgs) -> Result<(), Error> {
    let OpenClusterArgs { dry_run, yes, nothing_lost, no_other_brokers } = arguments;
    let api = app.api()?;
    if nothing_lost {
        api.check_version().await?;
    }
    let request = async |dry_run| {
        let request = v1::OpenClusterRequest { dry_run, nothing_lost };
        let v1::OpenClusterResponse { revision, time_ms, digest, was_pending, mut warnings } =
            api.change(request, rpc!(RestoresClient::open)).await?;
        warnings.retain(|warning| !(no_other_brokers && warning.starts_with(UNKNOWN_BROKERS_ADVICE)));
        let time = time_ms.map(Timestamp::from);
        let digest = (!digest.is_empty()).then_some(digest);
        Ok::<_, Error>(OpenClusterResult { dry_run, revision, time, digest, was_pending, warnings })
    };
    let mut result = request(dry_run || !yes).await?;
    app.warn(&result.warnings);
    if !dry_run && !yes {
        if result.was_pending {
            require_interactive(app, &result.summary())?;
            confirm_irreversible(app, result.summary().trim_end())?;
        }
        result = request(false).await?;
    }
    let may_offer = !yes
        && is_interactive()
        && result.warnings.iter().any(|text| text.starts_with(UNKNOWN_BROKERS_ADVICE));
    if !dry_run && (no_other_brokers || (may_offer && confirms_brokers(app).await?)) {
        let request = v1::DeclareDeadRequest { node: UNKNOWN_BROKERS.0, dry_run: false };
        match api.change(request, rpc!(NodesClient::declare_dead)).await {
            // No fence waits for such nodes, or they are already declared dead.
            Err(error) if [exit::NOT_FOUND, exit::REFUSED].contains(&error.exit_code()) => {}
            declared => drop(declared?),
        }
    }
    app.output.document_or_text(&result, || result.summary())
}

/// Lists the broker nodes once they have reconnected, and asks whether any other is running.
async fn confirms_brokers(app: &mut CommandContext<'_>) -> Result<bool, Error> {
    app.note("The cluster is open. Waiting up to a minute for its broker nodes to reconnect.");
    let api = app.api()?;
    let deadline = Instant::now() + RECONNECT_TIME;
    loop {
        tokio::time::sleep(Duration::from_secs(2)).await;
        let mut nodes = api.read(v1::ClusterStatusRequest {}, rpc!(ClusterClient::status)).await?.nodes;
        nodes.retain(|node| node.kind() == v1::NodeKind::Broker && node.node != UNKNOWN_BROKERS.0);
        if nodes.iter().all(|node| node.status == "fresh" && node.revision > 0) || Instant::now() > deadline {
            nodes
                .iter()
                .for_each(|node| app.note(&format!("{} (node {}): {}", node.name, node.node, node.status)));
            let question =
                "Is no other broker node running? Until you declare that, --wait confirms no change.";
            return Ok(prompt_yes(app, question).is_ok());
        }
    }
}
