//! Driver: runs the message log on this replica as soon as the cluster uses it, and restarts it for a
//! recovery.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use revoq_consensus::{Error as Fault, Group, Store, Survivor, service};
use revoq_credentials::{NodeId, SessionStorageMode};
use revoq_state::recovery::epoch::INDEXES_PER_MS;
use revoq_state::{Operation, query};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument as _, debug, error, info, info_span, warn};

use super::leader::{self, LeaderContext, StreamAcceptor, StreamEventReceiver};
use super::workers::MessageLogRuntime;
use super::{MessageLog, MessageLogHost, MessageLogHostingState, RunningMessageLog};
use crate::cluster::survey::SurveyedReplica;
use crate::cluster::{ACTOR, Cluster, membership};
use crate::error::Error;

/// The delay between attempts to bootstrap the log.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Runs until `stop`. `nodes` is notified when the setting `sessions` or a node row changes, and when
/// `FoundMessages` is applied.
#[boxed]
pub async fn run(
    cluster: Arc<Cluster>,
    log: Arc<MessageLogHost>,
    mut nodes: watch::Receiver<u64>,
    stop: CancellationToken,
) {
    let Some(founder) = stop.run_until_cancelled(wait_for_bootstrap_replica(&cluster, &mut nodes)).await
    else {
        return;
    };
    let mut recovery = log.recovery.subscribe();
    loop {
        let term = *recovery.borrow_and_update();
        let close = stop.child_token();
        let mut hosting = Box::pin(host(&cluster, &log, founder, term, nodes.clone(), close.clone()));
        tokio::select! {
            () = &mut hosting => return,
            _ = recovery.changed() => close.cancel(),
        }
        hosting.await;
        if stop.is_cancelled() {
            return;
        }
        log.release().await;
    }
}

/// The term and index after which a recovered log continues.
#[derive(Clone, Copy)]
struct RecoveryPoint {
    term: u64,
    index: u64,
}

/// Opens the log and runs its tasks until `stop`. See [`MessageLogHost::open`] for `recovery`.
async fn host(
    cluster: &Arc<Cluster>,
    log: &MessageLogHost,
    founder: NodeId,
    recovery: Option<u64>,
    nodes: watch::Receiver<u64>,
    stop: CancellationToken,
) {
    let by_clock = cluster.state.clock.now().0.saturating_mul(INDEXES_PER_MS);
    let recovery = recovery
        .map(|term| RecoveryPoint { term, index: by_clock.max(cluster.state.epoch().unwrap_or_default().0) });
    // Not cancelled by `stop`, because `MessageLogHost::release` can only close a fully opened log.
    let (hosted, stream_events) = match log.open(recovery).await {
        Ok(opened) => opened,
        Err(error) => {
            error!("stopping this replica: cannot start the message log: {error}");
            log.hosting.send_replace(MessageLogHostingState::Failed(fault(error)));
            return;
        }
    };
    let RunningMessageLog { group, machine, workers, .. } = &*hosted;
    let context = LeaderContext {
        group: group.clone(),
        machine: Arc::clone(machine),
        cluster: Arc::clone(cluster),
        tunnels: Arc::clone(&log.tunnels),
    };
    let leads = workers.handle().spawn(leader::run(Arc::new(context), stream_events, stop.clone()));
    // The task must be aborted explicitly: it holds the `Cluster`, which keeps the task's own runtime
    // alive.
    let leads = AbortOnDropHandle::new(leads);
    let group = group.clone();
    drop(hosted);
    if let Some(Err(error)) = stop.run_until_cancelled(bootstrap(cluster, log, &group, founder)).await {
        error!(%error, "the message log cannot be bootstrapped");
    }
    let members = membership::run(Arc::clone(cluster), group, nodes, stop).instrument(info_span!("messages"));
    if let ((), Err(error)) = tokio::join!(members, leads) {
        error!(%error, "the leader task of the message log failed");
    }
}

/// Waits until the credential log names the replica that bootstraps the message log.
async fn wait_for_bootstrap_replica(cluster: &Cluster, nodes: &mut watch::Receiver<u64>) -> NodeId {
    let mut leadership = cluster.state.group.leadership();
    loop {
        nodes.mark_unchanged();
        leadership.mark_unchanged();
        let chosen = choose_bootstrap_replica(cluster).await;
        if let Ok(Some(founder)) = chosen {
            return founder;
        }
        let has_failed =
            chosen.inspect_err(|error| debug!(%error, "cannot choose the bootstrap replica yet")).is_err();
        let changed = tokio::select! {
            changed = nodes.changed() => changed,
            changed = leadership.changed() => changed,
            () = sleep(RETRY_DELAY), if has_failed => Ok(()),
        };
        if changed.is_err() {
            // The credentials group has stopped.
            std::future::pending::<()>().await;
        }
    }
}

/// Returns the replica that bootstraps the message log. If the `sessions` setting requires the log and no
/// replica is named yet, the leader of the credentials group names itself.
async fn choose_bootstrap_replica(cluster: &Cluster) -> Result<Option<NodeId>, Error> {
    let (founder, sessions) = {
        let state = cluster.state.stale_read()?;
        (query::message_log_bootstrap_replica(&state)?, query::settings(&state)?.sessions)
    };
    let leads = cluster.state.group.leadership().borrow().is_leader;
    if founder.is_some() || sessions != SessionStorageMode::Replicated || !leads {
        return Ok(founder);
    }
    let replica = NodeId(cluster.state.group.status().node);
    cluster.propose(ACTOR, Operation::FoundMessages { replica }).await??;
    Ok(Some(replica))
}

/// Bootstraps the log if this replica was chosen to do so, and the log does not exist yet.
async fn bootstrap(
    cluster: &Cluster,
    log: &MessageLogHost,
    group: &Group,
    founder: NodeId,
) -> Result<(), Error> {
    while founder.0 == group.status().node && !group.is_initialized() {
        // An empty store does not prove that there is no log: this replica may have lost its store, or missed
        // a recovery.
        let replicas = cluster.survey().await?.messages.map_or_default(|log| log.replicas);
        if replicas.iter().any(SurveyedReplica::has_copy) {
            break;
        }
        if 2 * replicas.iter().filter(|replica| replica.is_reachable()).count() > replicas.len() {
            // A replica that was removed in the meantime bootstraps nothing.
            let Some(row) = query::node(&cluster.state.stale_read()?, founder)? else { break };
            if cluster.state.epoch()?.0 > 0 {
                // The lost cluster may have had a log, whose positions subscribers have seen in events.
                log.recovery.send_replace(Some(0));
                break;
            }
            group.bootstrap(&row.address.unwrap_or_default()).await?;
            info!("this replica has bootstrapped the message log");
            break;
        }
        sleep(RETRY_DELAY).await;
    }
    Ok(())
}

impl MessageLogHost {
    /// Opens the store and starts the group. The replica votes only after the data directory has recorded the
    /// store.
    ///
    /// With `recovery`, this replica first becomes the only member.
    async fn open(
        &self,
        recovery: Option<RecoveryPoint>,
    ) -> Result<(Arc<RunningMessageLog>, StreamEventReceiver), Error> {
        let workers =
            MessageLogRuntime::start("messages").map_err(|error| Error::Unavailable(error.to_string()))?;
        let config = self.config.clone();
        let dial = Arc::clone(&self.dial);
        let data = self.data.clone();
        let budget = self.memory.message_store();
        let opened = workers.handle().spawn_blocking(move || {
            let store = Store::open_with(data.messages(), budget)?;
            data.mark_messages_created()?;
            Ok::<_, Error>(store)
        });
        let store = opened.await.map_err(|error| Error::Unavailable(error.to_string()))??;
        if let Some(RecoveryPoint { term, index }) = recovery {
            let store = store.clone();
            let config = self.config.clone();
            let address = self.address.clone();
            let restarted = workers.handle().spawn(async move {
                let survivor = Survivor::open(&store, &config, Arc::new(MessageLog::default())).await?;
                survivor.restart(&address, term, |_| Ok::<_, Fault>((index, None))).await
            });
            restarted.await.map_err(|error| Error::Unavailable(error.to_string()))??;
            warn!(
                "the message log continues from this replica's copy; entries that only lost replicas had are gone"
            );
        }
        let machine = Arc::new(MessageLog::default());
        let of_group = store.clone();
        let applies = Arc::clone(&machine);
        let started =
            workers.handle().spawn(async move { Group::start(config, &of_group, applies, dial).await });
        let group = started.await.map_err(|error| Error::Unavailable(error.to_string()))??;
        let service = service([group.clone()]);
        let (acceptor, stream_events) = StreamAcceptor::new();
        let is_bootstrapped = AtomicBool::new(false);
        let hosted = Arc::new(RunningMessageLog {
            group,
            machine,
            service,
            acceptor,
            snapshots: Arc::default(),
            store,
            workers,
            is_bootstrapped,
        });
        self.hosting.send_replace(MessageLogHostingState::Running(Arc::clone(&hosted)));
        Ok((hosted, stream_events))
    }
}

/// Converts a startup error to the fault that the group would have reported.
fn fault(error: Error) -> Fault {
    match error {
        Error::Consensus(fault) => fault,
        Error::File { path, cause } => {
            Fault::Disk { path: path.display().to_string(), reason: cause.to_string() }
        }
        other => Fault::Storage(other.to_string()),
    }
}
