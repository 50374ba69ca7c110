//! The watch driver. It has its own thread and runtime, so that applying an event to the gates never queues
//! behind handshakes.

mod apply;
mod epoch;
mod inquiries;
mod inspection;
pub(crate) mod lease;
mod limits;
mod lockouts;
mod messages;
mod notices;
mod publishing;
mod sessions;
mod stream;
mod usage;

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use revoq_credentials::NodeId;
use revoq_limits::Backoff;
use revoq_proto::client::ControlChannel;
use tokio::runtime::{Builder, Handle};
use tokio::sync::{broadcast, watch};
use tokio_util::sync::CancellationToken;

use crate::access::AccessControl;
use crate::clock::ClusterEpoch;
use crate::error::Error;
use crate::log_client::LogClient;
use crate::mesh::MeshGateway;
use crate::metrics::Metrics;
use crate::router::NodeMessageRouter;
use crate::sessions::SessionManager;
use crate::transport::directory::ListenerDirectory;
use crate::transport::tls::{ClientTrustStore, SessionTicketKeys};
use notices::NoticeReceiver;
use stream::{WatchEndReason, WatchState};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
/// If no replica has recognized this node for this long, it was removed while partitioned. A node that has
/// just joined may be known to only some replicas.
const UNKNOWN_NODE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit for sending the farewell, including on a stream that is still being opened.
const FAREWELL_MAX: Duration = Duration::from_secs(3);

/// A notification that all gates affected by revisions up to this one are shut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sweep {
    /// The revision of the view.
    pub revision: u64,
    /// When the last gate was shut, on `CLOCK_BOOTTIME`.
    pub at: Duration,
}

/// The node state that the watch driver uses. Events update it, and queries read it.
pub(crate) struct WatchContext {
    pub(crate) node: NodeId,
    pub(crate) name: String,
    pub(crate) access: Arc<AccessControl>,
    pub(crate) sessions: Arc<SessionManager>,
    pub(crate) router: Arc<NodeMessageRouter>,
    pub(crate) log_client: Arc<LogClient>,
    pub(crate) epoch: ClusterEpoch,
    pub(crate) trust: Arc<ClientTrustStore>,
    pub(crate) tickets: Arc<SessionTicketKeys>,
    /// `None` if this node has no links to other broker nodes.
    pub(crate) gateway: Option<Arc<MeshGateway>>,
    pub(crate) listeners: ListenerDirectory,
    /// Broadcasts each sweep to the subscribers of [`crate::Broker::sweeps`].
    pub(crate) sweeps: broadcast::Sender<Sweep>,
    pub(crate) metrics: Arc<Metrics>,
}

/// The watch driver's configuration and shared state.
pub(crate) struct WatchDriver {
    pub(crate) context: Arc<WatchContext>,
    pub(crate) addresses: Vec<String>,
    pub(crate) channel: ControlChannel,
    /// Generated randomly at each process start.
    pub(crate) incarnation: [u8; 16],
    /// The runtime for work that is not urgent, such as listing sessions.
    pub(crate) workers: Handle,
    /// Cancelled once every gate is shut, to make the driver send its farewell and exit.
    pub(crate) farewell: CancellationToken,
    /// Cancelled to make the driver exit immediately.
    pub(crate) kill: CancellationToken,
    /// Cancelled when this node is no longer a cluster member.
    pub(crate) removed: CancellationToken,
}

impl WatchDriver {
    /// Starts the thread.
    pub(crate) fn spawn(self) -> Result<JoinHandle<()>, Error> {
        let failed = |error| Error::Thread("watch", error);
        let runtime = Builder::new_current_thread().enable_all().build().map_err(failed)?;
        std::thread::Builder::new()
            .name("watch".to_owned())
            .spawn(move || runtime.block_on(self.run()))
            .map_err(failed)
    }

    async fn run(self) {
        // A separate task, so that its timer wakeups do not poll the stream.
        tokio::spawn(lease::watch(self.context.access.clone()));
        tokio::select! {
            biased;
            () = self.kill.cancelled() => {}
            () = self.keep_watching() => {}
        }
    }

    /// Returns the address at which other broker nodes reach this one, or an empty string if there is none.
    async fn mesh_address(&self) -> String {
        let Some(gateway) = &self.context.gateway else { return String::new() };
        gateway.address(&self.addresses).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "no links to other broker nodes: set `advertise` to this node's address");
            String::new()
        })
    }

    /// Completes when no replica has accepted the farewell in time.
    async fn give_up(&self) {
        self.farewell.cancelled().await;
        tokio::time::sleep(FAREWELL_MAX).await;
    }

    /// Starts the task that receives notices, and returns the state for the first stream.
    fn receive_notices(&self, channel: &ControlChannel) -> WatchState {
        let (overdue, notices) = watch::channel(());
        let log_client = Arc::clone(&self.context.log_client);
        let receiver = NoticeReceiver { channel: channel.clone(), overdue, log_client };
        let state = WatchState::new(notices);
        let has_lease = state.has_had_lease.clone();
        tokio::spawn(async move {
            // Until then, some replicas may not know this node.
            has_lease.cancelled().await;
            receiver.run().await;
        });
        state
    }

    /// Reopens the watch stream until the node stops or is removed.
    async fn keep_watching(&self) {
        // The channels' tasks run on this thread too.
        let channel = self.channel.separate();
        let mut backoff = BACKOFF;
        let mut unknown_since = None;
        let mut state = self.receive_notices(&channel);
        loop {
            let watching = async {
                let (address, replica) = channel.responsive().await;
                (address, stream::watch(self, replica, &mut state).await)
            };
            let (address, ended) = tokio::select! {
                watched = watching => watched,
                () = self.give_up() => return,
            };
            match ended {
                WatchEndReason::Bypassed => {
                    tracing::info!(replica = address, "leaving a replica that does not relay to the leader");
                    self.context.metrics.bypassed_replicas.inc();
                    channel.failed(address);
                    continue;
                }
                WatchEndReason::Farewell => return,
                WatchEndReason::Removed => return self.removed.cancel(),
                WatchEndReason::Lost { reason, served, is_unknown } => {
                    tracing::warn!(replica = address, %reason, "lost the watch stream to the control plane");
                    if served {
                        backoff.reset();
                    }
                    unknown_since = is_unknown.then(|| unknown_since.unwrap_or_else(Instant::now));
                    if unknown_since.is_some_and(|since| since.elapsed() > UNKNOWN_NODE_TIMEOUT)
                        && self.context.access.not_ready_reason().is_some()
                    {
                        self.context.access.remove();
                        return self.removed.cancel();
                    }
                }
            }
            channel.failed(address);
            // The leader fences a node that is silent for a lease, which would undo each attempt.
            let pause =
                backoff.fail(rand::random()).min(self.context.access.view.load().settings().lease / 2);
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = self.farewell.cancelled() => return,
            }
        }
    }
}
