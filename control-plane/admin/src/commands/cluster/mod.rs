//! `revoqctl cluster`: nodes and replicas.

mod authority;
pub(super) mod backup;
mod keys;
pub mod node;
pub(super) mod open;
mod reclaim;
mod resize;
mod segments;
pub mod setting;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use revoq_credentials::pem;
use revoq_proto::v1;
use revoq_proto::v1::archiving_client::ArchivingClient;
use revoq_proto::v1::cluster_client::ClusterClient;
use revoq_proto::v1::upgrades_client::UpgradesClient;
use serde::Serialize;

use super::revocation::transition::{confirm_irreversible, require_interactive};
use crate::api::rpc;
use crate::app::CommandContext;
use crate::archived::ArchiveTarget;
use crate::commands::arguments::ttl_ms;
use crate::error::Error;
use crate::output::{details, rows};
use crate::view::{ArchiveStatus, ClusterStatusView, CommittedChange, List, Timestamp};
use crate::{fence, parse};
use backup::BackupArgs;
use open::OpenClusterArgs;
use resize::ResizeClusterArgs;

/// Inspect the cluster, manage its membership, and back it up or recover it
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show the cluster, each replica's lag, and whether it is safe to stop one
    ///
    /// Cluster administrators also see the state of the continuous archive. The command warns of an archive error, of a
    /// lag of 10 seconds or more, and of replicas that have another archive or none.
    Status,
    /// List replicas and broker nodes
    Nodes,
    /// Create a join token for a new node; it is shown only once
    Join {
        /// The kind of node that may join
        #[arg(long, value_enum)]
        kind: NodeKindArg,
        /// How many times the token can be used; 0 means unlimited (broker nodes only)
        #[arg(long, default_value_t = 1)]
        uses: u32,
        /// How long the token is valid
        #[arg(long, value_parser = parse::lifetime, default_value = "1h", value_name = "DURATION")]
        ttl: Duration,
    },
    /// Remove a node; it loses its membership, its certificate and, if it is a broker node, its sessions
    Remove {
        /// The node's number, as shown by `cluster nodes`
        node: u64,
    },
    /// Set the list of replicas: unlisted replicas are removed, and new ones may join
    Resize(ResizeClusterArgs),
    /// Continue with this replica alone, after a majority of the replicas was permanently lost
    ///
    /// This does not restore a backup. To do that, start new replicas with `revoq-control --restore`.
    #[command(visible_alias = "force-recover")]
    Restore {
        /// Confirm that the lost replicas will not return, and that changes that only they had are gone
        #[arg(long, required = true)]
        others_are_lost: bool,
    },
    /// Open a restored cluster, or confirm a forced recovery; changes after its last revision are lost
    Open(OpenClusterArgs),
    /// Restart a message log that has permanently lost its quorum, from the most complete surviving copy
    RecoverMessages(RecoverMessagesArgs),
    /// Confirm the only replica's clock after a jump or a recovery; whatever is due by the new time expires
    AcceptClock {
        /// Show how far cluster time would move, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Enable the features and safety fixes of this release; no node can be rolled back afterwards
    FinalizeUpgrade {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Write a backup, encrypted with the replicas' secret
    Backup(BackupArgs),
    /// Show which key-encryption keys and shared secrets each replica has, without revealing them
    Keys,
    /// Replace the key that encrypts the stored signing keys; all credentials keep their state
    RotateKey,
    /// Show or renew the authority that certifies nodes, administrators and MQTT listeners
    #[command(subcommand)]
    Authority(authority::ClusterAuthorityCommand),
    /// Print the cluster authority's certificate as PEM
    Root,
    /// Wait until every broker node has confirmed a revision or is fenced
    ///
    /// --archived, here and with --wait, also waits until a restore from the continuous archive would reach the change.
    /// The change is enforced first, whatever the state of the archive. Without --wait-timeout, the command waits for as
    /// long as the archive fails. Without an archive, it exits with code 7 at once.
    ///
    /// A majority of the replicas must find the base backup and the last segment, so a directory that they do not share is
    /// never confirmed. The leader checks the other files once a minute. For that long, it can miss that one was deleted,
    /// or that a restored copy of the cluster writes to the same location.
    Fence {
        /// The revision of a change
        revision: u64,
        /// Also wait until the revision is in the continuous archive
        #[arg(long)]
        archived: bool,
        /// Wait at most this long
        #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
        wait_timeout: Option<Duration>,
    },
}

/// The arguments of `cluster recover-messages`.
#[derive(Clone, Copy, Debug, Args)]
pub struct RecoverMessagesArgs {
    /// Remove unreachable replicas from the cluster, instead of failing
    #[arg(long)]
    others_are_lost: bool,
    /// Show which copy would be used, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

/// The kind of node that a join token admits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum NodeKindArg {
    /// A broker node.
    Broker,
    /// A replica of the control plane.
    Replica,
}

impl From<NodeKindArg> for v1::NodeKind {
    fn from(kind: NodeKindArg) -> v1::NodeKind {
        match kind {
            NodeKindArg::Broker => v1::NodeKind::Broker,
            NodeKindArg::Replica => v1::NodeKind::Replica,
        }
    }
}

#[derive(Serialize)]
struct JoinToken {
    token: String,
    expires: Timestamp,
}

#[derive(Serialize)]
struct ForceRecoverResult {
    replica: String,
    revision: u64,
}

#[derive(Serialize)]
struct RecoverMessagesResult {
    dry_run: bool,
    replica: String,
    last_index: u64,
    removed: Vec<String>,
}

impl RecoverMessagesResult {
    fn summary(&self) -> String {
        let RecoverMessagesResult { dry_run, replica, last_index, removed } = self;
        let (restart, remove) =
            if *dry_run { ("would restart", "would be") } else { ("has restarted", "was") };
        let source = match last_index {
            0 => format!(
                "empty on {replica}: no copy survives, so all persistent sessions and retained messages are lost"
            ),
            index => {
                format!("from the copy on {replica}, which ends at index {index}; any later entries are lost")
            }
        };
        let removed = removed.iter().map(|name| format!("{name} {remove} removed from the cluster\n"));
        removed.chain([format!("the message log {restart} {source}\n")]).collect()
    }
}

#[derive(Serialize)]
struct AcceptClockResult {
    dry_run: bool,
    before: Timestamp,
    after: Timestamp,
}

#[derive(Serialize)]
struct RootCertificate {
    pem: String,
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`], [`Error::Unconfirmed`].
pub async fn run(app: &mut CommandContext<'_>, command: ClusterCommand) -> Result<(), Error> {
    match command {
        ClusterCommand::Status => {
            let status = status_with_archive(app).await?;
            let groups =
                if status.groups.is_empty() { String::new() } else { rows(&status.members()) + "\n" };
            let expiry = if status.expiry.is_empty() { String::new() } else { rows(&status.expiry) + "\n" };
            app.output.document_or_text(&status, || {
                format!("{}\n{expiry}{groups}{}", details(&status), rows(&status.nodes))
            })
        }
        ClusterCommand::Authority(command) => authority::run(app, command).await,
        ClusterCommand::Keys => keys::show(app).await,
        ClusterCommand::RotateKey => keys::rotate(app).await,
        ClusterCommand::Nodes => {
            let status = status(app).await?;
            app.output.list(&List { revision: Some(status.revision), items: status.nodes })
        }
        ClusterCommand::Join { kind, uses, ttl } => join(app, kind, uses, ttl).await,
        ClusterCommand::Remove { node } => {
            let call = rpc!(ClusterClient::remove_node);
            let response = app.api()?.change(v1::RemoveNodeRequest { node }, call).await?;
            let text = format!("node {node} removed; revision {}\n", response.revision);
            app.output.document_or_text(&CommittedChange::from(response), || text)
        }
        ClusterCommand::Resize(resize) => resize::run(app, resize).await,
        ClusterCommand::Restore { .. } => restore(app).await,
        ClusterCommand::Open(arguments) => open::run(app, arguments).await,
        ClusterCommand::RecoverMessages(arguments) => recover_messages(app, arguments).await,
        ClusterCommand::AcceptClock { dry_run } => accept_clock(app, dry_run).await,
        ClusterCommand::FinalizeUpgrade { yes } => finalize_upgrade(app, yes).await,
        ClusterCommand::Backup(arguments) => backup::run(app, arguments).await,
        ClusterCommand::Root => {
            let response = app.api()?.read(v1::ClusterRootRequest {}, rpc!(ClusterClient::root)).await?;
            let root = RootCertificate { pem: pem::encode(pem::CERTIFICATE, &response.certificate) };
            app.output.document_or_text(&root, || root.pem.clone())
        }
        ClusterCommand::Fence { revision, archived, wait_timeout } => {
            let wait = fence::WaitArgs { wait: true, no_wait: false, archived, wait_timeout };
            let fence = wait.confirm(&app.api()?, revision, ArchiveTarget::Revision).await?;
            app.output.document_or_text(&fence, || rows(&fence.nodes))?;
            fence::require_effective(Some(&fence))
        }
    }
}

async fn status_with_archive(app: &CommandContext<'_>) -> Result<ClusterStatusView, Error> {
    let api = app.api()?;
    let status = api.read(v1::ClusterStatusRequest {}, rpc!(ClusterClient::status)).await?;
    let archive = ArchiveStatus::new(api.read(v1::ShowArchiveRequest {}, rpc!(ArchivingClient::show)).await?);
    Ok(ClusterStatusView { archive, ..status.into() })
}

async fn status(app: &CommandContext<'_>) -> Result<ClusterStatusView, Error> {
    let call = rpc!(ClusterClient::status);
    app.api()?.read(v1::ClusterStatusRequest {}, call).await.map(ClusterStatusView::from)
}

async fn restore(app: &mut CommandContext<'_>) -> Result<(), Error> {
    let response = app.api()?.change(v1::RestoreRequest {}, rpc!(ClusterClient::restore)).await?;
    let restored = ForceRecoverResult { replica: response.replica, revision: response.revision };
    app.warn(&[format!(
        "revocations and other changes after revision {} are lost, unless the archive has them. Keep the broker \
         nodes running, so that they report the denials that they know",
        restored.revision
    )]);
    app.output.document_or_text(&restored, || {
        let ForceRecoverResult { replica, revision } = &restored;
        format!("replica {replica} restarts as the only replica, from revision {revision}\n")
    })
}

async fn recover_messages(app: &mut CommandContext<'_>, arguments: RecoverMessagesArgs) -> Result<(), Error> {
    let RecoverMessagesArgs { others_are_lost, dry_run, yes } = arguments;
    let api = app.api()?;
    let request = async |dry_run| {
        let call = rpc!(ClusterClient::recover_messages);
        let v1::RecoverMessagesResponse { replica, last_index, removed } =
            api.change(v1::RecoverMessagesRequest { dry_run, others_are_lost }, call).await?;
        Ok::<_, Error>(RecoverMessagesResult { dry_run, replica, last_index, removed })
    };
    if !dry_run && !yes {
        let preview = request(true).await?.summary();
        require_interactive(app, &preview)?;
        confirm_irreversible(app, preview.trim_end())?;
    }
    let recovered = request(dry_run).await?;
    app.output.document_or_text(&recovered, || recovered.summary())
}

async fn finalize_upgrade(app: &mut CommandContext<'_>, yes: bool) -> Result<(), Error> {
    if !yes {
        let preview = "Once the upgrade is final, no node can run an earlier release.";
        require_interactive(app, preview)?;
        confirm_irreversible(app, preview)?;
    }
    let response = app.api()?.change(v1::FinalizeUpgradeRequest {}, rpc!(UpgradesClient::finalize)).await?;
    let text = format!("the upgrade is final; revision {}\n", response.revision);
    app.output.document_or_text(&CommittedChange::from(response), || text)
}

async fn accept_clock(app: &mut CommandContext<'_>, dry_run: bool) -> Result<(), Error> {
    let call = rpc!(ClusterClient::accept_clock);
    let response = app.api()?.change(v1::AcceptClockRequest { dry_run }, call).await?;
    let accepted =
        AcceptClockResult { dry_run, before: response.before_ms.into(), after: response.after_ms.into() };
    app.output.document_or_text(&accepted, || {
        let verb = if dry_run { "would move" } else { "moved" };
        format!("cluster time {verb} from {} to {}\n", accepted.before, accepted.after)
    })?;
    // The status still asks for this command if it was too early to confirm the time of a recovery.
    if !dry_run && let Ok(ClusterStatusView { mut warnings, .. }) = status(app).await {
        warnings.retain(|warning| warning.contains("accept-clock"));
        app.warn(&warnings);
    }
    Ok(())
}

async fn join(
    app: &mut CommandContext<'_>,
    kind: NodeKindArg,
    uses: u32,
    ttl: Duration,
) -> Result<(), Error> {
    let request =
        v1::CreateJoinTokenRequest { kind: v1::NodeKind::from(kind).into(), uses, ttl_ms: ttl_ms(Some(ttl)) };
    let response = app.api()?.change(request, rpc!(ClusterClient::create_join_token)).await?;
    let token = JoinToken { token: response.token, expires: response.expires_ms.into() };
    app.output.document_or_text(&token, || token.token.clone() + "\n")?;
    let often = match uses {
        0 => "any number of times".to_owned(),
        1 => "once".to_owned(),
        more => format!("{more} times"),
    };
    app.note(&format!(
        "This token is a secret and is not shown again. Valid {often} until {}.",
        token.expires
    ));
    Ok(())
}
