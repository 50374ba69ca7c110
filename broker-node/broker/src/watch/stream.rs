//! One watch stream, which receives events, sends acknowledgements and renews the lease.

use std::collections::VecDeque;
use std::pin::pin;
use std::time::{Duration, Instant};

use prost::Message as _;
use revoq_credentials::{Event, Revision, features};
use revoq_lease::{PauseDetector, StreamNotices};
use revoq_proto::{GRPC_MESSAGE_MAX, v1};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};
use v1::broker_message::{Ack, Cut, Farewell, Hello, Message as Outbound, Renew};
use v1::control_message::{Grant, Message as Inbound, SnapshotChunk};

use super::apply::{self, AppliedChanges, PartialSnapshot};
use super::epoch::{EpochId, is_left_behind, report_before_exit, report_denials};
use super::{WatchDriver, inquiries, messages, publishing, sessions, usage};
use crate::clock::{self, ClockReading, duration_millis};
use crate::receive_progress::ReceiveProgress;

/// The capacity of the outbound queue. Messages are small, and few unless sessions are being listed.
const OUTBOUND_MAX: usize = 256;
/// A replica that accepts no messages for this long is considered lost.
const SEND_TIMEOUT: Duration = Duration::from_secs(2);
/// A replica that does not open the stream within this time is considered lost.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for the farewell, or the acknowledgement of a removal, to be delivered.
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of renewals per lease period.
const RENEWALS: u32 = 3;
/// The number of recent cuts that are reported again on a new stream.
const CUTS_MAX: usize = 64;

/// Why a stream ended.
pub(super) enum WatchEndReason {
    /// The node is shutting down.
    Farewell,
    /// An event reported that this node was removed from the cluster. A replica that does not recognize the
    /// node is no proof of removal, because the replica may be lagging.
    Removed,
    /// The leader reports that this node is overdue, and the replica delivers nothing.
    Bypassed,
    /// The stream failed, and another replica may work. `served` is whether this replica had granted a lease,
    /// and `is_unknown` whether it does not recognize this node.
    Lost { reason: String, served: bool, is_unknown: bool },
}

/// The state that outlives a stream.
pub(super) struct WatchState {
    /// The number of this process's last renewal. A reused number would refer to two points in time, and the leader
    /// would count the lease from the wrong time.
    sequence: u64,
    /// A pause of this machine often ends the stream.
    pauses: PauseDetector,
    epoch_of_view: EpochId,
    /// The latest cuts. A replica that fails may not have relayed them, and fences would then report too few sessions.
    cuts: Vec<Cut>,
    /// Changes with each notice that this node is overdue.
    overdue: watch::Receiver<()>,
    /// Cancelled by the first grant.
    pub(super) has_had_lease: CancellationToken,
}

impl WatchState {
    pub(super) fn new(overdue: watch::Receiver<()>) -> WatchState {
        WatchState {
            sequence: 0,
            pauses: PauseDetector::default(),
            epoch_of_view: EpochId::default(),
            cuts: Vec::new(),
            overdue,
            has_had_lease: CancellationToken::new(),
        }
    }
}

struct WatchStream<'a> {
    driver: &'a WatchDriver,
    state: &'a mut WatchState,
    out: mpsc::Sender<v1::BrokerMessage>,
    /// Outstanding renewals, each with the time just before it was sent.
    renewals: VecDeque<(u64, ClockReading)>,
    /// The replica's epoch.
    epoch: EpochId,
    /// The view is from another epoch, and awaits its snapshot.
    changes_epoch: bool,
    snapshot: Option<PartialSnapshot>,
    taps: messages::RequestedTaps,
    progress: ReceiveProgress,
    last_received: Instant,
    /// When the last renewal was sent, and when the next is due.
    renewed: tokio::time::Instant,
    renew_at: tokio::time::Instant,
    served: bool,
    is_removed: bool,
    notices: StreamNotices,
    is_bypassed: bool,
}

/// Watches through one replica until the stream ends.
pub(super) async fn watch(driver: &WatchDriver, replica: Channel, state: &mut WatchState) -> WatchEndReason {
    state.overdue.mark_unchanged();
    let mut stream = WatchStream {
        driver,
        out: mpsc::channel(1).0,
        renewals: VecDeque::new(),
        state,
        epoch: EpochId::default(),
        changes_epoch: false,
        snapshot: None,
        taps: messages::RequestedTaps::default(),
        progress: ReceiveProgress::default(),
        last_received: Instant::now(),
        renewed: tokio::time::Instant::now(),
        renew_at: tokio::time::Instant::now(),
        served: false,
        is_removed: false,
        notices: StreamNotices::default(),
        is_bypassed: false,
    };
    match stream.run(replica.clone()).await {
        Ok(()) => WatchEndReason::Farewell,
        Err(_) if stream.is_removed => WatchEndReason::Removed,
        Err(_) if stream.is_bypassed => WatchEndReason::Bypassed,
        Err(status) if is_left_behind(&driver.context.access.view.load(), &status) => {
            // No fence waits for this node, so it must not serve for its grace period.
            let sessions = driver.context.access.remove();
            tracing::error!(sessions, "the cluster was recovered without this node; its sessions are closed");
            report_before_exit(&driver.context.access.view.load_full(), replica).await;
            WatchEndReason::Removed
        }
        Err(status) => WatchEndReason::Lost {
            reason: status.message().to_owned(),
            served: stream.served,
            is_unknown: status.code() == Code::Unauthenticated,
        },
    }
}

impl WatchStream<'_> {
    async fn open(&mut self, replica: Channel) -> Result<Streaming<v1::ControlMessage>, Status> {
        let (out, outbound) = mpsc::channel(OUTBOUND_MAX);
        self.out = out;
        // Queue the hello before opening the stream, because a server may wait for the first message before
        // responding.
        self.send(Outbound::Hello(Hello {
            incarnation: self.driver.incarnation.to_vec().into(),
            revision: self.revision(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            features: features::known(),
            address: self.driver.mesh_address().await,
        }))
        .await?;
        let mut client = v1::node_client::NodeClient::new(self.progress.channel(replica))
            .max_decoding_message_size(GRPC_MESSAGE_MAX);
        let opening = client.watch(ReceiverStream::new(outbound));
        let mut opening = pin!(tokio::time::timeout(OPEN_TIMEOUT, opening));
        let response = loop {
            tokio::select! {
                biased;
                response = &mut opening => break response,
                Ok(()) = self.state.overdue.changed() => self.handle_notice()?,
            }
        };
        let response = response.map_err(|_| Status::unavailable("no response to Watch"))??;
        self.epoch = EpochId::of(response.metadata());
        Ok(response.into_inner())
    }

    /// The revision that this node confirms. A view of another epoch confirms nothing.
    fn revision(&self) -> u64 {
        if self.changes_epoch { 0 } else { self.driver.context.access.view.load().revision().0 }
    }

    async fn run(&mut self, replica: Channel) -> Result<(), Status> {
        let context = &self.driver.context;
        let mut inbound = self.open(replica.clone()).await?;
        self.changes_epoch = self.epoch.excludes(&context.access.view.load(), self.state.epoch_of_view);
        if self.changes_epoch {
            // The snapshot on this stream would lack the reported denials.
            drop(inbound);
            self.out = mpsc::channel(1).0;
            report_denials(&context.access.view.load_full(), replica.clone()).await?;
            inbound = self.open(replica.clone()).await?;
            self.state.cuts.clear();
        }
        if !self.state.cuts.is_empty() {
            self.send(Outbound::Ack(Ack { revision: self.revision(), cuts: self.state.cuts.clone() }))
                .await?;
        }
        let _publishing = AbortOnDropHandle::new(
            self.driver.workers.spawn(publishing::serve(context.clone(), replica.clone())),
        );
        let _serving =
            AbortOnDropHandle::new(self.driver.workers.spawn(inquiries::serve(context.clone(), replica)));
        context.metrics.watch_streams.inc();
        self.last_received = Instant::now();
        self.renewed = tokio::time::Instant::now();
        self.renew_at = tokio::time::Instant::now();
        let mut reporting = Box::pin(usage::report(&context.access));
        let removal = loop {
            tokio::select! {
                biased;
                message = inbound.message() => {
                    let received = Instant::now();
                    let message = message?.ok_or_else(|| Status::unavailable("the replica ended the stream"))?;
                    self.last_received = received;
                    match self.handle(message, received).await {
                        Err(removal) if self.is_removed => break removal,
                        handled => handled?,
                    }
                }
                () = tokio::time::sleep_until(self.renew_at) => {
                    self.check_liveness()?;
                    self.renew().await?;
                    self.renew_at = self.renewed + self.lease() / RENEWALS;
                }
                Ok(()) = self.state.overdue.changed() => self.handle_notice()?,
                _ = &mut reporting => {}
                () = self.driver.farewell.cancelled() => {
                    drop(reporting);
                    return self.send_farewell(inbound).await;
                }
            }
        };
        drop(reporting);
        // Without the acknowledgement of the removal, fences and subscriptions wait for this node's lease.
        self.close(inbound).await;
        Err(removal)
    }

    fn lease(&self) -> Duration {
        self.driver.context.access.view.load().settings().lease
    }

    async fn send(&self, message: Outbound) -> Result<(), Status> {
        let message = v1::BrokerMessage { message: Some(message) };
        match self.out.send_timeout(message, SEND_TIMEOUT).await {
            Ok(()) => Ok(()),
            Err(_) => Err(Status::unavailable("the replica is not accepting messages")),
        }
    }

    fn handle_notice(&mut self) -> Result<(), Status> {
        self.is_bypassed = self.notices.handle_notice(clock::since_boot(), self.progress.silence());
        if self.is_bypassed { Err(Status::unavailable("the replica relays nothing")) } else { Ok(()) }
    }

    /// Without notices, detects a replica that is silent or has lost its leader. Its stream stays open but renews nothing.
    fn check_liveness(&self) -> Result<(), Status> {
        let lease = self.lease();
        if self.progress.is_transferring(lease) {
            return Ok(());
        }
        if self.last_received.elapsed() > lease {
            return Err(Status::unavailable("the replica is not responding"));
        }
        let oldest = self.renewals.front().map(|(_, sent)| clock::now().boot.saturating_sub(sent.boot));
        if self.snapshot.is_none() && oldest.is_some_and(|waited| waited > duration_millis(lease)) {
            return Err(Status::unavailable("the replica does not renew the lease"));
        }
        Ok(())
    }

    async fn renew(&mut self) -> Result<(), Status> {
        let context = &self.driver.context;
        self.state.sequence += 1;
        let renew = Renew {
            sequence: self.state.sequence,
            revision: self.revision(),
            sessions: context.access.registry.len() as u64,
            no_link_to: context.no_link_to(),
            is_leaving: context.access.is_leaving(),
        };
        self.renewed = tokio::time::Instant::now();
        // The lease counts from before the request is sent.
        self.renewals.push_back((self.state.sequence, clock::now()));
        self.send(Outbound::Renew(renew)).await
    }

    /// Detects a pause of this machine from the replica's clock, `time_ms`. After a pause, the view may be
    /// stale by the length of the pause, so no new clients are accepted until another lease is granted. A
    /// renewal is requested immediately.
    fn detect_pause(&mut self, time_ms: u64) {
        let Some(paused_ms) = self.state.pauses.check(clock::now(), time_ms) else { return };
        tracing::warn!(
            paused_ms,
            "the control plane's clock shows that this machine was paused: no new clients until the next lease"
        );
        let context = &self.driver.context;
        context.metrics.pauses.inc();
        context.access.freshness.mark_stale();
        // The responses to the outstanding renewals may have been sent before the pause.
        self.renewals.clear();
        self.renew_at = tokio::time::Instant::now();
    }

    fn handle_grant(&mut self, grant: &Grant, time_ms: u64, cluster_time_ms: u64) {
        while let Some((sequence, sent)) = self.renewals.front().copied() {
            if sequence > grant.sequence {
                return;
            }
            self.renewals.pop_front();
            if sequence == grant.sequence {
                // Do this first, so that no client publishes before the cluster time is known.
                self.driver.context.epoch.observe(sent, clock::now(), cluster_time_ms);
                self.driver.context.access.freshness.grant(sent, grant.lease_ms);
                self.state.pauses.record_grant(sent, time_ms);
                self.served = true;
                self.state.has_had_lease.cancel();
                // The lease may be shorter than this broker assumed when it sent the renewal: before its
                // first view, the broker does not know the lease duration.
                let next = self.renewed + Duration::from_millis(grant.lease_ms) / RENEWALS;
                self.renew_at = self.renew_at.min(next);
            }
        }
    }

    async fn handle(&mut self, message: v1::ControlMessage, received: Instant) -> Result<(), Status> {
        self.detect_pause(message.time_ms);
        let context = &self.driver.context;
        match message.message {
            Some(Inbound::Events(events)) => {
                for batch in decode(&events.events)?.chunk_by(|_, next| !next.lifts_denial()) {
                    self.acknowledge(apply::events(context, batch, received)).await?;
                }
                Ok(())
            }
            Some(Inbound::Snapshot(chunk)) => self.handle_snapshot(chunk, received).await,
            Some(Inbound::Progress(progress)) => {
                apply::progress(context, progress.revision);
                // A new leader's fences wait for this.
                self.send(Outbound::Ack(Ack { revision: self.revision(), cuts: Vec::new() })).await
            }
            Some(Inbound::Grant(grant)) => {
                self.handle_grant(&grant, message.time_ms, message.cluster_time_ms);
                Ok(())
            }
            Some(Inbound::Sessions(query)) => {
                self.driver.workers.spawn(sessions::respond(context.clone(), query, self.out.clone()));
                Ok(())
            }
            Some(Inbound::Tap(request)) => {
                self.taps.open_or_renew(context, request, &self.out, &self.driver.workers);
                Ok(())
            }
            // An unknown message from a newer control plane.
            None => Ok(()),
        }
    }

    async fn handle_snapshot(&mut self, chunk: SnapshotChunk, received: Instant) -> Result<(), Status> {
        if chunk.first {
            self.snapshot = Some(PartialSnapshot::new(&self.driver.context));
        }
        let snapshot =
            self.snapshot.as_mut().ok_or_else(|| decode_error("a snapshot without its first chunk"))?;
        for change in chunk.changes {
            snapshot.push(change.try_into().map_err(|error| decode_error(&format!("snapshot: {error}")))?);
        }
        let Some(snapshot) = self.snapshot.take_if(|_| chunk.last) else { return Ok(()) };
        let mut applied = apply::snapshot(&self.driver.context, Revision(chunk.revision), snapshot, received);
        if std::mem::take(&mut self.changes_epoch) {
            applied.forget_lookups(&self.driver.context);
        }
        self.state.epoch_of_view = self.epoch;
        self.acknowledge(applied).await
    }

    /// Acknowledges that the gates are shut, then closes the connections.
    async fn acknowledge(&mut self, applied: AppliedChanges) -> Result<(), Status> {
        let ack = Ack { revision: applied.revision, cuts: applied.cuts.clone() };
        let sent = self.send(Outbound::Ack(ack)).await;
        self.state.cuts.extend(&applied.cuts);
        self.state.cuts.drain(..self.state.cuts.len().saturating_sub(CUTS_MAX));
        let is_removed = applied.is_removed;
        applied.finish(&self.driver.context);
        self.is_removed |= is_removed;
        if is_removed { Err(Status::aborted("this node was removed from the cluster")) } else { sent }
    }

    async fn send_farewell(&mut self, inbound: Streaming<v1::ControlMessage>) -> Result<(), Status> {
        while let Some(report) = self.driver.context.access.usage.take(usage::STREAMED_MAX) {
            self.send(usage::streamed(report.encode())).await?;
            report.confirm();
        }
        self.send(Outbound::Farewell(Farewell {})).await?;
        self.close(inbound).await;
        Ok(())
    }

    /// Ends the stream, and waits briefly for the queued messages to arrive.
    async fn close(&mut self, mut inbound: Streaming<v1::ControlMessage>) {
        // Dropping the sender closes our half of the stream once everything is sent.
        self.out = mpsc::channel(1).0;
        let drained = async { while let Ok(Some(_)) = inbound.message().await {} };
        let _ = tokio::time::timeout(FAREWELL_TIMEOUT, drained).await;
    }
}

fn decode(events: &[bytes::Bytes]) -> Result<Vec<Event>, Status> {
    let decode = |bytes: &bytes::Bytes| {
        let event =
            v1::Event::decode(bytes.clone()).map_err(|error| decode_error(&format!("event: {error}")))?;
        Event::try_from(event).map_err(|error| decode_error(&format!("event: {error}")))
    };
    events.iter().map(decode).collect()
}

/// Returns the error for an unreadable event. The event must not be skipped, and the lease must not be
/// renewed past it. Another replica, or a snapshot, may work.
fn decode_error(what: &str) -> Status {
    tracing::error!(what, "cannot decode a message from the control plane");
    Status::data_loss(what)
}
