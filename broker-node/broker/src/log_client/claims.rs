//! Client id claims. Connections on all nodes claim their client ids in the message log, and the last claim
//! wins.

use std::collections::HashSet;
use std::future::ready;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};

use futures_util::FutureExt;
use revoq_credentials::settings::table;
use revoq_credentials::{DeviceName, Principal};
use revoq_message::Message;
use revoq_message_log::{
    ClaimCommand, Client, ConnectionOrigin, DeliveryCursor, Fingerprint, LogCommand, Outcome, Pacing,
    Position, ReplaceCredentialsCommand, Session, Will, WillAuthorization, session_work,
};
use revoq_overload::Share;
use revoq_session::SessionState;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::end_report::{EndDetail, EndReport, WillCheck};
use super::outage::OUTAGE_TOLERANCE_DIVISOR;
use super::reads::{RestoredSession, RestoredSubscription};
use super::sparse::LastMessage;
use super::{
    CommandWaiter, EncodedCommand, LogClient, LogCommandResult, LogGeneration, LogResponseAction,
    QueueReader, StorageResponse,
};
use crate::clock;
use crate::gate::DisconnectCause;
use crate::pool::PoolPermit;
use crate::registry::ConnectionEntry;

/// The maximum size of a node's unanswered claims of client IDs, each 2 KiB plus its will. Further
/// connections wait, which counts as `pending_claims`.
///
/// The leader holds a claim until this node has confirmed the client's will, so claims may fill only half of
/// the command queue. A full queue would never drain.
pub(super) const PENDING_BYTES_MAX: usize = 4 * 1024 * 1024; // limit: client-input
/// The size charged for a claim apart from its client id and will. It limits the number of claims likewise.
const CLAIM_BYTES: usize = 2048;
/// A device typically follows its CONNECT with a subscription and a status message.
const CONNECT_COMMANDS: u8 = 2;
/// A later command is that of a connected client, and needs no credit.
const CONNECT_DURATION_MS: u64 = 5_000;
/// Neither does a larger command, because those that wait for credit count against no limit in bytes.
const CONNECT_COMMAND_BYTES_MAX: usize = 1024;

/// A client's request to claim its id.
#[derive(Clone)]
pub(crate) struct ClaimRequest {
    pub(crate) clean_start: bool,
    /// The session expiry interval, in seconds.
    pub(crate) expiry_s: u32,
    /// The credential revision at which the client was accepted.
    pub(crate) revision: u64,
    /// The will and its delay in seconds.
    pub(crate) will: Option<(Arc<Message>, u32)>,
    /// Whether the client may publish its will at present.
    pub(crate) is_will_allowed: bool,
    /// See [`ClaimCommand::yields_after`].
    pub(crate) yields_after: Option<Position>,
    /// See [`ClaimCommand::connections_max`].
    pub(crate) connections_max: Option<u32>,
}

/// The report on a will that is sent to the log when its connection ends. See [`Detach`].
#[derive(Clone, Copy)]
pub(crate) struct WillReport {
    pub(crate) is_void: bool,
    pub(crate) check: Option<WillAuthorization>,
}

impl WillReport {
    /// There is no will, or it must not be published.
    pub(crate) const VOID: WillReport = WillReport { is_void: true, check: None };
    /// The connection ended before this node could check its will.
    const UNCHECKED: WillReport = WillReport { is_void: false, check: None };
}

/// Why a claim failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClaimError {
    /// The previous connection on this node has not closed yet.
    Busy,
    /// Another connection with this client id may be newer.
    Contested,
    /// The log has no leader or does not respond.
    NoResponse,
    /// The client's credentials have changed since it was accepted.
    CredentialsChanged,
    /// The tenant has too many sessions for its quota, or for the disks.
    Full,
    /// The subscriptions of the session exceed the tenant's share of this node's memory.
    NoMemory,
    /// The device has as many connections as its policies allow.
    TooManyConnections,
    /// The log rejected the session.
    Refused,
}

/// A connection's claim on a client id. Dropping it releases the claim.
pub(crate) struct SessionClaim {
    log_client: Arc<LogClient>,
    entry: Arc<ConnectionEntry>,
    /// The generation in which the claim was made. `None` if the client was accepted without a claim.
    pub(crate) generation: Option<LogGeneration>,
    /// The session number, which is the log position at which the session started.
    pub(crate) number: Position,
    pub(crate) claim: Position,
    /// A replica that is behind this position may still hold messages that an earlier connection completed.
    pub(crate) since: Position,
    /// Whether an existing session was resumed.
    pub(crate) is_present: bool,
    /// The session expiry interval that the client requested, in seconds.
    pub(crate) requested_expiry_s: u32,
    /// The session expiry interval to report when the connection ends, in seconds.
    expiry_s: u32,
    will: WillReport,
    will_check: Option<WillCheck>,
    /// See [`revoq_message_log::DetachCommand::reason`].
    pub(crate) reason: Option<&'static str>,
    /// See [`revoq_message_log::DetachCommand::detail`].
    pub(crate) detail: Option<Box<EndDetail>>,
    streams_opened: u32,
    last_message: LastMessage,
    /// Counts up to [`CONNECT_COMMANDS`].
    commands_sent: AtomicU8,
    /// The boot time until which commands can count as part of the connect, in milliseconds.
    connect_ends_at: u64,
    /// Receives the response to the report that the connection has ended.
    on_release: Option<oneshot::Sender<LogCommandResult>>,
    /// Set if the log stores the session.
    queue_reader: Option<Arc<QueueReader>>,
    /// Set if the client was accepted before its id was claimed.
    provisional: Option<ProvisionalClaim>,
}

/// The will report, the reason and its detail.
type ConnectionEnd = (WillReport, Option<&'static str>, Option<Box<EndDetail>>);

/// The link to the task that waits for a claim, and then holds it.
struct ProvisionalClaim {
    ended: oneshot::Sender<ConnectionEnd>,
    /// The generation and position of the claim.
    granted: Arc<OnceLock<(Option<LogGeneration>, Position)>>,
}

/// A resumed session: its subscriptions, and its state for the session core.
pub(crate) type ResumedSession = (Vec<RestoredSubscription>, Box<SessionState>);

impl LogClient {
    /// Assigns the client id to a registered connection, cluster-wide. Returns within the `lease` setting.
    ///
    /// A client without a persistent session waits only briefly if the log has no leader. Its id is then
    /// claimed later, once the log has a leader.
    pub(crate) async fn claim(
        self: &Arc<LogClient>,
        entry: &Arc<ConnectionEntry>,
        request: &ClaimRequest,
    ) -> Result<SessionClaim, ClaimError> {
        self.ensure_started();
        let lease = self.view.load().settings().lease;
        let mut receiver =
            self.start_claim(entry, request, (request.expiry_s > 0).then(|| Instant::now() + lease));
        if request.expiry_s > 0 {
            return timeout(lease, receiver)
                .await
                .ok()
                .and_then(Result::ok)
                .unwrap_or(Err(ClaimError::NoResponse));
        }
        let unavailable = async {
            sleep(lease / OUTAGE_TOLERANCE_DIVISOR).await;
            self.clone().until_unavailable().await;
        };
        tokio::select! {
            biased;
            claimed = &mut receiver => claimed.unwrap_or(Err(ClaimError::NoResponse)),
            () = unavailable => Ok(SessionClaim::provisional(self.clone(), entry.clone(), request.clone(), receiver)),
        }
    }

    /// Submits a claim once a stream is open. The caller does not wait for the response beyond `until`.
    fn start_claim(
        self: &Arc<LogClient>,
        entry: &Arc<ConnectionEntry>,
        request: &ClaimRequest,
        until: Option<Instant>,
    ) -> oneshot::Receiver<Result<SessionClaim, ClaimError>> {
        let (mut sender, receiver) = oneshot::channel();
        let log_client = self.clone();
        let claimant = entry.clone();
        let request = request.clone();
        // In a separate task, so that the client id is released immediately if the caller has stopped
        // waiting.
        tokio::spawn(async move {
            // Abandoned claims must not accumulate during an outage.
            let room = tokio::select! {
                room = log_client.reserve_claim(&claimant, &request) => room,
                () = sender.closed() => return,
            };
            let until_open = log_client.state.lock().until_open();
            if let Some(until_open) = until_open {
                // The sender is dropped when the stream opens.
                let _ = until_open.await;
            }
            // A late claim would cut whichever connection holds the client id by then.
            if sender.is_closed() {
                return;
            }
            let mut work = 0;
            let (generation, result) = loop {
                let (generation, result) = log_client.submit_claim(&claimant, &request, until, work);
                let result = result.await;
                match result.as_ref().map(|result| result.outcome) {
                    Ok(Outcome::Deferred(needed)) if !sender.is_closed() => work = needed,
                    _ => break (generation, result),
                }
            };
            drop(room);
            if let Ok(result) = result {
                let _ = sender.send(SessionClaim::new(
                    log_client,
                    claimant,
                    request.expiry_s,
                    generation,
                    result,
                ));
            }
        });
        receiver
    }

    /// Waits until a claim fits within [`PENDING_BYTES_MAX`].
    async fn reserve_claim(&self, entry: &ConnectionEntry, request: &ClaimRequest) -> PoolPermit {
        let will = request.will.as_ref().map_or(0, |(will, _)| will.size());
        let bytes = CLAIM_BYTES + entry.client_id.as_bytes().len() + will;
        let share = Share::of(&entry.tenant);
        if self.claim_bytes.is_exhausted_for(&share, bytes) {
            self.metrics.limits.pending_claims.inc();
        }
        self.claim_bytes.acquire(share, bytes).await
    }

    /// Reclaims client ids on a new stream. `valid_claims` lists the claims up to `until` that the log still
    /// considers valid. Any other claim up to `until` is invalid for one of two reasons: it was taken over,
    /// or this node was silent for so long that the client counts as offline. Such a client stays connected
    /// unless another connection has claimed the id meanwhile.
    pub(super) fn reclaim(self: &Arc<LogClient>, valid_claims: &HashSet<Position>, until: Position) {
        let lost = self.state.lock().claimed(|claim| claim <= until && !valid_claims.contains(&claim));
        for (claim, entry) in lost {
            let mut returned = self.reattach(&entry, claim, 0);
            let log_client = self.clone();
            tokio::spawn(async move {
                loop {
                    match returned.await.map(|result| result.outcome) {
                        Ok(Outcome::Deferred(work)) => returned = log_client.reattach(&entry, claim, work),
                        Ok(Outcome::TakenOver) => return log_client.cut(claim, DisconnectCause::TakenOver),
                        // The session was set to end with its connection, and has ended.
                        Ok(Outcome::Unknown) => return log_client.cut(claim, DisconnectCause::Lapsed),
                        _ => return,
                    }
                }
            });
        }
    }

    /// Restores a claim, unless its connection has ended. The report of that end must be its last command.
    fn reattach(
        &self,
        entry: &ConnectionEntry,
        claim: Position,
        work: u32,
    ) -> oneshot::Receiver<LogCommandResult> {
        let mut command = EncodedCommand::new(&LogCommand::Reattach { client: client(entry), claim });
        command.work = work as usize;
        let (sender, receiver) = oneshot::channel();
        let mut state = self.state.lock();
        if state.holds(claim) {
            state.submit(command, Some(CommandWaiter { sender, action: LogResponseAction::Nothing }));
        }
        receiver
    }

    fn submit_claim(
        &self,
        entry: &Arc<ConnectionEntry>,
        request: &ClaimRequest,
        until: Option<Instant>,
        work: u32,
    ) -> (LogGeneration, oneshot::Receiver<LogCommandResult>) {
        let left = until.map(|until| until.saturating_duration_since(Instant::now()));
        let will = request.will.as_ref().map(|(will, delay_s)| (self.epoch.encode(will), *delay_s));
        let will = will.as_ref().map(|(message, delay_s)| Will { message, delay_s: *delay_s });
        let has_address = self.view.load().is_on(&table::PRESENCE_ADDRESS, &entry.tenant);
        let address = has_address.then(|| entry.address.to_string());
        let command = LogCommand::Claim(ClaimCommand {
            client: client(entry),
            clean_start: request.clean_start,
            expiry_s: request.expiry_s,
            fingerprints: fingerprints(&entry.principal()),
            revision: request.revision,
            will: will.filter(|_| request.is_will_allowed),
            denied_will: will.filter(|_| !request.is_will_allowed),
            until: left.and_then(|left| self.clock().time_after(left)),
            yields_after: request.yields_after,
            origin: Some(ConnectionOrigin { node: self.name.clone(), address }),
            connections_max: request.connections_max,
        });
        let mut command = self.gathered(&command).paced(Pacing::Claim);
        command.work = work as usize;
        let (sender, receiver) = oneshot::channel();
        let waiter = CommandWaiter { sender, action: LogResponseAction::RecordClaim(entry.clone()) };
        (self.submit(None, command, Some(waiter)), receiver)
    }
}

fn client(entry: &ConnectionEntry) -> Client<'_> {
    Client {
        tenant: entry.tenant.as_str(),
        device: entry.device.as_ref().map_or("", DeviceName::as_str),
        id: entry.client_id.as_str(),
    }
}

fn fingerprints(principal: &Principal) -> Vec<Fingerprint> {
    principal.session_fingerprints().map(|fingerprint| Fingerprint(fingerprint.0)).collect()
}

impl SessionClaim {
    fn new(
        log_client: Arc<LogClient>,
        entry: Arc<ConnectionEntry>,
        requested_expiry_s: u32,
        generation: LogGeneration,
        result: LogCommandResult,
    ) -> Result<SessionClaim, ClaimError> {
        let (number, claim, is_present) = match result.outcome {
            Outcome::Claimed { session, claim, is_present } => (session, claim, is_present),
            Outcome::JudgeAgain => return Err(ClaimError::CredentialsChanged),
            Outcome::Full => return Err(ClaimError::Full),
            Outcome::TooManyConnections => return Err(ClaimError::TooManyConnections),
            Outcome::Contested => return Err(ClaimError::Contested),
            Outcome::TakenOver if result == LogCommandResult::LOG_REPLACED => {
                return Err(ClaimError::NoResponse);
            }
            Outcome::TakenOver => return Err(ClaimError::Busy),
            _ => return Err(ClaimError::Refused),
        };
        // This expiry interval and will report apply until the client is accepted. A new session that the
        // client never learned of must not be present when it reconnects.
        let expiry_s = if is_present { requested_expiry_s } else { 0 };
        let will = WillReport::VOID;
        let streams_opened = 0;
        let queue_reader = None;
        Ok(SessionClaim {
            log_client,
            entry,
            generation: Some(generation),
            number,
            claim,
            since: result.position,
            is_present,
            requested_expiry_s,
            expiry_s,
            will,
            will_check: None,
            streams_opened,
            queue_reader,
            reason: None,
            detail: None,
            last_message: LastMessage::at(clock::now().boot),
            commands_sent: AtomicU8::new(0),
            connect_ends_at: clock::now().boot + CONNECT_DURATION_MS,
            on_release: None,
            provisional: None,
        })
    }

    /// Accepts a client without a persistent session immediately. Its id is claimed once the log has a
    /// leader.
    fn provisional(
        log_client: Arc<LogClient>,
        entry: Arc<ConnectionEntry>,
        request: ClaimRequest,
        claimed: oneshot::Receiver<Result<SessionClaim, ClaimError>>,
    ) -> SessionClaim {
        let (ended, end) = oneshot::channel();
        let log = log_client.clone();
        let claimant = entry.clone();
        let granted = Arc::new(OnceLock::new());
        let provisional = ProvisionalClaim { ended, granted: granted.clone() };
        tokio::spawn(async move {
            let mut claimed = claimed.await;
            if matches!(claimed, Ok(Err(ClaimError::Contested))) && claimant.gate.is_open() {
                claimed =
                    log.start_claim(&claimant, &ClaimRequest { yields_after: None, ..request }, None).await;
            }
            match claimed {
                Ok(Ok(mut session_claim)) => {
                    granted.get_or_init(|| (session_claim.generation, session_claim.claim));
                    let (will, reason, detail) = end.await.unwrap_or((WillReport::VOID, None, None));
                    session_claim.reason = reason;
                    session_claim.detail = detail;
                    session_claim.release(0, will, 0);
                }
                Ok(Err(_)) => _ = claimant.cut(DisconnectCause::Lapsed),
                Err(_) => {}
            }
        });
        SessionClaim {
            log_client,
            entry,
            generation: None,
            number: Position::START,
            claim: Position::START,
            since: Position::START,
            is_present: false,
            requested_expiry_s: 0,
            expiry_s: 0,
            will: WillReport::VOID,
            will_check: None,
            streams_opened: 0,
            queue_reader: None,
            reason: None,
            detail: None,
            last_message: LastMessage::at(clock::now().boot),
            commands_sent: AtomicU8::new(0),
            connect_ends_at: 0,
            on_release: None,
            provisional: Some(provisional),
        }
    }

    pub(crate) fn log_client(&self) -> &Arc<LogClient> {
        &self.log_client
    }

    pub(crate) fn tenant(&self) -> &str {
        self.entry.tenant.as_str()
    }

    /// Whether the log stores the client's queued messages.
    pub(crate) fn is_persistent(&self) -> bool {
        self.is_present || self.requested_expiry_s > 0
    }

    /// Returns the queue reader if the log stores the client's queued messages and
    /// [`SessionClaim::start_delivery`] has run.
    pub(crate) fn queue_reader(&self) -> Option<&Arc<QueueReader>> {
        self.queue_reader.as_ref()
    }

    pub(super) fn client(&self) -> Client<'_> {
        client(&self.entry)
    }

    pub(crate) fn session(&self) -> Session<'_> {
        Session { tenant: self.tenant(), number: self.number, claim: self.claim }
    }

    /// Encodes a command for which the client waits. The first few count as part of its connect.
    pub(super) fn encode(&self, command: &LogCommand<'_>) -> EncodedCommand {
        let count = |sent| (sent < CONNECT_COMMANDS).then(|| sent + 1);
        if self.commands_sent.try_update(Ordering::Relaxed, Ordering::Relaxed, count).is_err() {
            return EncodedCommand::new(command).following(self.claim);
        }
        let mut encoded = self.log_client.gathered(command);
        let needs_credit = matches!(command, LogCommand::Subscribe(_) | LogCommand::Publish(_))
            && encoded.size() <= CONNECT_COMMAND_BYTES_MAX
            && clock::now().boot < self.connect_ends_at;
        if needs_credit && matches!(command, LogCommand::Subscribe(_)) {
            // Credit already follows the cost of a storm's subscriptions.
            encoded.work = 0;
        }
        if needs_credit { encoded.paced(Pacing::Connect(self.claim)) } else { encoded.following(self.claim) }
    }

    /// Sends further commands without waiting for other connecting clients.
    pub(super) fn stop_gathering(&self) {
        self.commands_sent.store(CONNECT_COMMANDS, Ordering::Relaxed);
    }

    /// Submits a command, unless the log that granted the claim has been replaced.
    pub(super) fn command(&self, command: &LogCommand<'_>) -> oneshot::Receiver<LogCommandResult> {
        self.command_with_work(command, 0)
    }

    /// Like [`SessionClaim::command`], for a command that causes this much more work than it shows.
    pub(super) fn command_with_work(
        &self,
        command: &LogCommand<'_>,
        work: usize,
    ) -> oneshot::Receiver<LogCommandResult> {
        let mut encoded = self.encode(command);
        encoded.work += work;
        encoded.is_deferrable |= matches!(command, LogCommand::Publish(_))
            && self.last_message.may_defer(&self.log_client.last_sparse_message, clock::now().boot);
        self.log_client.command_in_generation(self.generation, encoded)
    }

    /// Like [`SessionClaim::command`], without waiting for the response.
    pub(super) fn submit_no_wait(&self, command: &LogCommand<'_>) {
        self.log_client.submit(self.generation, EncodedCommand::new(command).following(self.claim), None);
    }

    /// Records the connection's next credentials, which were accepted at `revision`. Fails if the log has
    /// not granted the claim yet.
    pub(crate) fn replace_credentials(&self, new: &Principal, revision: u64) -> StorageResponse {
        let granted = match &self.provisional {
            Some(provisional) => provisional.granted.get().copied(),
            None => Some((self.generation, self.claim)),
        };
        let Some((generation, claim)) = granted else { return ready(false).boxed() };
        let client = self.client();
        let fingerprints = fingerprints(new);
        let command = LogCommand::ReplaceCredentials(ReplaceCredentialsCommand {
            client,
            claim,
            fingerprints,
            revision,
        });
        let response =
            self.log_client.command_in_generation(generation, EncodedCommand::new(&command).following(claim));
        response.map(|response| response.is_ok_and(|result| result.outcome == Outcome::Done)).boxed()
    }

    /// Starts message delivery once the client is accepted. Returns the resumed session, if there is one.
    pub(crate) async fn start_delivery(&mut self) -> Result<Option<ResumedSession>, ClaimError> {
        let resumed = if self.is_present { Some(self.read_session().await?) } else { None };
        self.expiry_s = self.requested_expiry_s;
        self.will = WillReport::UNCHECKED;
        if !self.is_persistent() {
            return Ok(None);
        }
        let budget = &self.log_client.read_ahead;
        let queue_reader = |read_until, sent| {
            let cursor = DeliveryCursor::following(read_until);
            Arc::new(QueueReader::new(
                self.entry.clone(),
                self.number,
                cursor,
                read_until,
                sent,
                budget.clone(),
            ))
        };
        let Some(RestoredSession { subscriptions, sent, floor, state }) = resumed else {
            let queue_reader = queue_reader(self.claim, Vec::new());
            self.log_client.register_new_session(&queue_reader);
            self.queue_reader = Some(queue_reader);
            return Ok(None);
        };
        // The first page is read once the leader has said where its pushes start, if it is needed at all.
        let queue_reader = queue_reader(floor, sent);
        for RestoredSubscription { filter, terms, queue, .. } in &subscriptions {
            queue_reader.subscribe(filter, *terms);
            queue_reader.assign_queue(filter, *queue);
        }
        // The floor passes the claim only if the replica found the queues empty.
        self.log_client.register_resumed_session(&queue_reader, (floor >= self.since).then_some(floor));
        self.queue_reader = Some(queue_reader);
        Ok(Some((subscriptions, state)))
    }

    /// If DISCONNECT has set another expiry interval, resolves when the log has recorded the release. A claim from
    /// another node could overtake the release until then, and resume a session that should have ended.
    pub(crate) fn until_expiry_changed(&mut self, expiry_s: u32) -> Option<StorageResponse> {
        (expiry_s != self.requested_expiry_s).then(|| {
            let (sender, receiver) = oneshot::channel();
            self.on_release = Some(sender);
            receiver.map(|response| response.is_ok()).boxed()
        })
    }

    /// Makes `check` replace the report on the will when that is sent, which can be long after the release.
    pub(crate) fn check_will_again(&mut self, check: WillCheck) {
        self.will_check = Some(check);
    }

    /// Releases the client id after the connection has ended. The session is stored for `expiry_s` seconds.
    pub(crate) fn release(mut self, expiry_s: u32, will: WillReport, streams_opened: u32) {
        self.expiry_s = expiry_s;
        self.will = will;
        self.streams_opened = streams_opened;
    }
}

impl Drop for SessionClaim {
    fn drop(&mut self) {
        if let Some(provisional) = self.provisional.take() {
            let _ = provisional.ended.send((self.will, self.reason, self.detail.take()));
            return;
        }
        if let Some(queue_reader) = &self.queue_reader {
            self.log_client.unregister_session(queue_reader);
        }
        let report = EndReport {
            tenant: self.entry.tenant.clone(),
            device: self.entry.device.clone(),
            client_id: self.entry.client_id.clone(),
            claim: self.claim,
            expiry_s: self.expiry_s,
            reason: self.reason,
            detail: self.detail.take(),
            streams_opened: self.streams_opened,
        };
        // To the log, a late report of such an end looks like a connection that was lost later.
        let may_wait = matches!(self.reason, Some("connection_lost" | "keep_alive_timeout" | "denied"))
            && self.expiry_s == self.requested_expiry_s
            && self.streams_opened == 0;
        let mut detach = report.encode(self.will);
        detach.work = session_work(self.queue_reader.as_ref().map_or(0, |reader| reader.group_count()));
        if let Some(check) = self.will_check.take() {
            detach = detach.updated_by(move |clock| report.encode(check(clock)));
        }
        let mut state = self.log_client.state.lock();
        let is_uncontested = self.generation.is_some_and(|generation| state.release(generation, self.claim));
        if may_wait && is_uncontested {
            return state.submit(detach.paced(Pacing::Departure(self.claim)), None);
        }
        drop(state);
        let waiter =
            self.on_release.take().map(|sender| CommandWaiter { sender, action: LogResponseAction::Nothing });
        self.log_client.submit(self.generation, detach, waiter);
    }
}
