//! A reference model of the message log in plain maps. Finished messages are never removed, and lookups are
//! linear scans.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use revoq_message::{ClockEpoch, Message, MonotonicMillis, SubscriptionParameters};
use revoq_message_log::{
    ClaimCommand, Client, DetachCommand, Effect, Fingerprint, InFlightMessage, LogCommand, Outcome, Position,
    Process, PublishCommand, Session, SubscribeCommand, UpgradeRule,
};
use revoq_mqtt::{QoS, Topic, TopicFilter, matches};

use crate::harness::decoded;

/// Tenant, device and client ID.
type SessionKey = (String, String, String);

pub(crate) struct ModelSession {
    pub(crate) number: Position,
    pub(crate) claim: Position,
    /// The number of the command that claimed it.
    command: u64,
    pub(crate) holder: Option<Process>,
    expiry_s: u32,
    expires_at: Option<u64>,
    will: Option<ModelWill>,
    fingerprints: Vec<Fingerprint>,
    /// Whether the session is persistent. Other sessions do not use the fields below.
    is_persistent: bool,
    pub(crate) subscriptions: BTreeMap<String, ModelSubscription>,
    floor: Position,
    done: BTreeSet<Position>,
    pub(crate) received: BTreeSet<u16>,
    pub(crate) exchanges: BTreeMap<u16, InFlightMessage>,
    /// The claim that was taken over, while its node may still send a final report.
    before: Option<Position>,
}

struct ModelWill {
    message: Vec<u8>,
    delay_s: u32,
    due: Option<u64>,
}

#[derive(Clone)]
pub(crate) struct ModelSubscription {
    /// The queue number.
    pub(crate) number: Option<Position>,
    since: Position,
}

struct ModelMessage {
    tenant: String,
    position: Position,
    message: Arc<Message>,
    expires: Option<u64>,
}

pub(crate) struct ModelRetainedMessage {
    pub(crate) position: Position,
    pub(crate) bytes: Vec<u8>,
    expires: Option<u64>,
}

#[derive(Default)]
pub(crate) struct ReferenceModel {
    index: u64,
    next_offset: u64,
    time: u64,
    /// The number of the last command of each current process.
    last: BTreeMap<Process, u64>,
    /// The previous process of each node, and the number of its last command.
    before: BTreeMap<u64, (Process, u64)>,
    pub(crate) sessions: BTreeMap<SessionKey, ModelSession>,
    /// The wills of connections that were taken over, with their due times, by tenant and claim.
    takeover_wills: BTreeMap<(String, Position), (u64, Vec<u8>)>,
    messages: Vec<ModelMessage>,
    pub(crate) retained: BTreeMap<(String, Topic), ModelRetainedMessage>,
    purged: BTreeMap<Fingerprint, u64>,
    /// The expected effects of the entry.
    pub(crate) effects: Vec<Effect>,
}

fn name(client: &Client<'_>) -> SessionKey {
    (client.tenant.to_owned(), client.device.to_owned(), client.id.to_owned())
}

fn filter_matches(filter: &str, topic: &Topic) -> bool {
    matches(&filter.parse::<TopicFilter>().expect("a filter"), topic)
}

impl ReferenceModel {
    pub(crate) fn begin(&mut self, index: u64, time: u64) {
        self.index = index;
        self.next_offset = 0;
        self.time = time;
        self.effects.clear();
    }

    fn advance(&mut self) -> Position {
        self.next_offset += 1;
        Position::new(self.index, self.next_offset - 1)
    }

    /// Applies a command from a process. Returns `false` if the process is not current or the command follows
    /// a gap, so that the rest of the batch is skipped too.
    pub(crate) fn apply_node_command(
        &mut self,
        from: Process,
        number: u64,
        command: &LogCommand<'_>,
    ) -> bool {
        let Some(&last) = self.last.get(&from) else { return false };
        if number > last + 1 {
            self.effects.push(Effect::Gap { to: from, expected: last + 1 });
            return false;
        }
        let position = self.advance();
        let (position, outcome) = if number <= last {
            self.recover_outcome(from, number, position, command)
        } else {
            self.last.insert(from, number);
            (position, self.perform(from, number, position, command))
        };
        self.effects.push(Effect::Answer { to: Some(from), number, position, outcome });
        true
    }

    /// Applies a leader command.
    pub(crate) fn apply_leader_command(&mut self, number: u64, command: &LogCommand<'_>) {
        let position = self.advance();
        match command {
            LogCommand::RegisterProcess(process) => {
                let served = self.last.keys().copied().find(|known| known.node == process.node);
                if served != Some(*process) {
                    let before = served.and_then(|served| self.last.remove_entry(&served));
                    let again = self.before.remove(&process.node).filter(|(known, _)| known == process);
                    self.before.extend(before.map(|before| (process.node, before)));
                    self.last.insert(*process, again.map_or(0, |(_, last)| last));
                }
            }
            LogCommand::Tick => self.tick(),
            LogCommand::ProcessLost(process) => {
                for name in self.names(|session| session.holder == Some(*process)) {
                    self.go_offline(&name);
                }
            }
            LogCommand::Purge(purge) => {
                let revision = self.purged.entry(purge.fingerprint).or_default();
                *revision = purge.revision.max(*revision);
                for name in self.names(|session| session.fingerprints.contains(&purge.fingerprint)) {
                    let session = self.sessions.get_mut(&name).expect("the key was just listed");
                    session.will.take_if(|_| !purge.publishes_wills);
                    self.end(&name);
                }
            }
            // The model keeps evicted messages, and the comparison accounts for them.
            LogCommand::Sweep(_)
            | LogCommand::Enable(UpgradeRule::Quotas)
            | LogCommand::SetQuotas(_)
            | LogCommand::Evict(_) => {}
            other => panic!("{other:?} is not a leader command"),
        }
        self.effects.push(Effect::Answer { to: None, number, position, outcome: Outcome::Done });
    }

    fn names(&self, is_selected: impl Fn(&ModelSession) -> bool) -> Vec<SessionKey> {
        self.sessions
            .iter()
            .filter(|(_, session)| is_selected(session))
            .map(|(name, _)| name.clone())
            .collect()
    }

    fn tick(&mut self) {
        let time = self.time;
        let is_over = |expires: Option<u64>| expires.is_some_and(|expires| expires <= time);
        self.messages.retain(|stored| !is_over(stored.expires));
        self.retained.retain(|_, retained| !is_over(retained.expires));
        let due = |session: &ModelSession| {
            session.will.as_ref().and_then(|will| will.due).into_iter().chain(session.expires_at).min()
        };
        let names = self.names(|session| is_over(due(session))).into_iter();
        let sessions = names.map(|name| (due(&self.sessions[&name]), name.0.clone(), None, Some(name)));
        let left = self.takeover_wills.iter().filter(|(_, (due, _))| *due <= time);
        let left = left.map(|((tenant, claim), (due, _))| (Some(*due), tenant.clone(), Some(*claim), None));
        for (_, tenant, claim, name) in sessions.chain(left).collect::<BTreeSet<_>>() {
            let Some(name) = name else {
                let will = self
                    .takeover_wills
                    .remove(&(tenant.clone(), claim.expect("a claim if there is no session")));
                self.publish_will(&tenant, &will.expect("the key was just listed").1);
                continue;
            };
            let session = self.sessions.get_mut(&name).expect("the key was just listed");
            if is_over(session.expires_at) {
                self.end(&name);
            } else if let Some(will) = session.will.take() {
                self.publish_will(&name.0, &will.message);
            }
        }
    }

    fn perform(
        &mut self,
        from: Process,
        number: u64,
        position: Position,
        command: &LogCommand<'_>,
    ) -> Outcome {
        match command {
            LogCommand::Claim(claim) => return self.claim(from, number, position, claim),
            LogCommand::Detach(detach) => return self.detach(detach),
            LogCommand::Publish(publish) => return self.publish(position, publish),
            _ => {}
        }
        let (LogCommand::Subscribe(SubscribeCommand { session, .. })
        | LogCommand::Unsubscribe { session, .. }
        | LogCommand::ReleasePacketId { session, .. }
        | LogCommand::Sent { session, .. }
        | LogCommand::Received { session, .. }
        | LogCommand::Progress { session, .. }) = command
        else {
            return Outcome::Unknown;
        };
        let is_final_report = match command {
            LogCommand::Sent { exchanges, .. } => exchanges.iter().all(|exchange| exchange.is_at_least_once),
            LogCommand::Progress { .. } => true,
            _ => false,
        };
        let before = || self.find_by(session, |state| state.before).filter(|_| is_final_report);
        let Some(name) = self.find(session).or_else(before) else { return Outcome::TakenOver };
        let state = self.sessions.get_mut(&name).expect("the session exists");
        let reports_progress = matches!(
            command,
            LogCommand::Sent { .. } | LogCommand::Received { .. } | LogCommand::Progress { .. }
        );
        state.before.take_if(|_| reports_progress && state.claim == session.claim);
        let is_late = state.before.is_some();
        let known = state.exchanges.clone();
        let may_be_sent_again =
            |one: &&InFlightMessage| is_late && !one.is_at_least_once && one.message.is_some();
        let again: Vec<InFlightMessage> = known.into_values().filter(|one| may_be_sent_again(&one)).collect();
        match command {
            LogCommand::Subscribe(subscribe) => return self.subscribe(&name, position, subscribe),
            LogCommand::Unsubscribe { filter, .. } => {
                return Outcome::Unsubscribed(self.leave(&name, filter));
            }
            LogCommand::ReleasePacketId { packet_id, .. } => _ = state.received.remove(packet_id),
            LogCommand::Sent { exchanges, .. } => {
                state.exchanges.extend(exchanges.iter().chain(&again).map(|one| (one.packet_id, *one)));
                let is_sent = |stored: &&mut ModelMessage| {
                    stored.tenant == session.tenant
                        && exchanges.iter().any(|one| one.message == Some(stored.position))
                };
                self.messages.iter_mut().filter(is_sent).for_each(|stored| stored.expires = None);
            }
            LogCommand::Received { packet_ids, .. } => {
                for packet_id in packet_ids {
                    state.done.extend(state.exchanges.get_mut(packet_id).and_then(|one| one.message.take()));
                }
            }
            LogCommand::Progress { floor, finished, completed, .. } => {
                state.floor = state.floor.max(*floor);
                state
                    .done
                    .extend(finished.iter().filter(|one| again.iter().all(|own| own.message != Some(**one))));
                state.exchanges.retain(|packet_id, InFlightMessage { message, .. }| {
                    !completed.contains(packet_id) && message.is_none_or(|one| !finished.contains(&one))
                });
                state.exchanges.extend(again.iter().map(|one| (one.packet_id, *one)));
            }
            _ => {}
        }
        Outcome::Done
    }

    /// Finds the persistent session with this number, if the claim is still current.
    fn find(&self, session: &Session<'_>) -> Option<SessionKey> {
        self.find_by(session, |state| Some(state.claim))
    }

    fn find_by(
        &self,
        session: &Session<'_>,
        claim: impl Fn(&ModelSession) -> Option<Position>,
    ) -> Option<SessionKey> {
        let is_it = |(name, state): &(&SessionKey, &ModelSession)| {
            (name.0.as_str(), state.number) == (session.tenant, session.number)
                && claim(state) == Some(session.claim)
        };
        self.sessions
            .iter()
            .find(is_it)
            .filter(|(_, state)| state.is_persistent)
            .map(|(name, _)| name.clone())
    }

    fn claim(
        &mut self,
        from: Process,
        command: u64,
        position: Position,
        claim: &ClaimCommand<'_>,
    ) -> Outcome {
        let is_old = |one| self.purged.get(one).is_some_and(|revision| claim.revision < *revision);
        if claim.fingerprints.iter().any(is_old) {
            return Outcome::JudgeAgain;
        }
        let name = name(&claim.client);
        self.take_over(&name, claim.clean_start);
        let will = claim.will.map(|will| ModelWill {
            message: will.message.to_vec(),
            delay_s: will.delay_s,
            due: None,
        });
        let is_present = self.sessions.contains_key(&name);
        let session = self.sessions.entry(name).or_insert_with(|| ModelSession {
            number: position,
            claim: position,
            command,
            holder: None,
            expiry_s: 0,
            expires_at: None,
            will: None,
            fingerprints: Vec::new(),
            is_persistent: claim.expiry_s > 0,
            subscriptions: BTreeMap::new(),
            floor: position,
            done: BTreeSet::new(),
            received: BTreeSet::new(),
            exchanges: BTreeMap::new(),
            before: None,
        });
        session.before = session.holder.map(|_| session.claim);
        session.claim = position;
        session.command = command;
        session.holder = Some(from);
        session.expiry_s = claim.expiry_s;
        session.expires_at = None;
        session.will = will;
        session.fingerprints.clone_from(&claim.fingerprints);
        Outcome::Claimed { session: session.number, claim: position, is_present }
    }

    fn take_over(&mut self, name: &SessionKey, clean_start: bool) {
        let time = self.time;
        let Some(session) = self.sessions.get_mut(name) else { return };
        let is_held = session.holder.is_some();
        if let Some(from) = session.holder {
            self.effects.push(Effect::TakenOver { from, claim: session.claim });
        }
        let has_ended = clean_start
            || session.expiry_s == 0
            || session.expires_at.is_some_and(|expires_at| expires_at <= time);
        let is_due = |will: &mut ModelWill| {
            if is_held { will.delay_s == 0 || has_ended } else { will.due.is_some_and(|due| due <= time) }
        };
        if let Some(will) = session.will.take_if(is_due) {
            if is_held {
                self.takeover_wills.insert((name.0.clone(), session.claim), (time + 1000, will.message));
            } else {
                self.publish_will(&name.0, &will.message);
            }
        }
        if has_ended {
            self.end(name);
        }
    }

    fn detach(&mut self, detach: &DetachCommand<'_>) -> Outcome {
        let name = name(&detach.client);
        let is_it = |state: &&mut ModelSession| state.claim == detach.claim && state.holder.is_some();
        let Some(session) = self.sessions.get_mut(&name).filter(is_it) else {
            self.effects.push(Effect::Parted(detach.claim));
            let will = self.takeover_wills.remove(&(name.0.clone(), detach.claim));
            if let Some((_, message)) = will.filter(|_| !detach.is_will_void) {
                self.publish_will(&name.0, &message);
            }
            return Outcome::TakenOver;
        };
        session.expiry_s = detach.expiry_s;
        session.will.take_if(|_| detach.is_will_void);
        self.go_offline(&name);
        Outcome::Done
    }

    fn go_offline(&mut self, name: &SessionKey) {
        let time = self.time;
        let session = self.sessions.get_mut(name).expect("the key was just listed");
        session.holder = None;
        if session.expiry_s == 0 {
            return self.end(name);
        }
        let after = |seconds: u32| time + u64::from(seconds) * 1000;
        session.expires_at = (session.expiry_s < u32::MAX).then(|| after(session.expiry_s));
        if let Some(will) = &mut session.will {
            will.due = Some(after(will.delay_s.min(session.expiry_s)));
        }
        if let Some(will) = session.will.take_if(|will| will.delay_s == 0) {
            self.publish_will(&name.0, &will.message);
        }
    }

    fn end(&mut self, name: &SessionKey) {
        if let Some(will) = self.sessions.get_mut(name).and_then(|session| session.will.take()) {
            self.publish_will(&name.0, &will.message);
        }
        let filters: Vec<String> = self.sessions[name].subscriptions.keys().cloned().collect();
        for filter in filters {
            self.leave(name, &filter);
        }
        self.sessions.remove(name);
    }

    fn publish_will(&mut self, tenant: &str, message: &[u8]) {
        let position = self.advance();
        let mut bytes = Vec::new();
        decoded(message).received_at(MonotonicMillis(self.time)).encode(ClockEpoch(0), &mut bytes);
        self.store(tenant, position, Position::START, &bytes);
        self.effects.push(Effect::Will {
            author: None,
            tenant: tenant.to_owned(),
            position,
            message: bytes.into(),
        });
    }

    /// Returns the queue number of a filter, if it has a subscriber.
    fn queue(&self, tenant: &str, filter: &str) -> Option<Position> {
        let sessions = self.sessions.iter().filter(|(name, _)| name.0 == tenant);
        sessions.filter_map(|(_, session)| session.subscriptions.get(filter)?.number).next()
    }

    fn subscribe(
        &mut self,
        name: &SessionKey,
        position: Position,
        subscribe: &SubscribeCommand<'_>,
    ) -> Outcome {
        let terms =
            SubscriptionParameters::decode(&mut Bytes::copy_from_slice(subscribe.terms)).expect("terms");
        let is_queued = terms.options.qos > QoS::AtMostOnce && !subscribe.filter.starts_with("$share/");
        let before = self.sessions[name].subscriptions.get(subscribe.filter).cloned();
        let is_new = before.is_none();
        let state = before.filter(|before| is_queued && before.number.is_some());
        let subscribed = state.unwrap_or_else(|| {
            self.leave(name, subscribe.filter);
            let known = self.queue(&name.0, subscribe.filter);
            if is_queued && known.is_none() {
                self.announce(&name.0, subscribe.filter, true);
            }
            ModelSubscription { number: is_queued.then(|| known.unwrap_or(position)), since: position }
        });
        let ModelSubscription { number: filter, since } = subscribed;
        let session = self.sessions.get_mut(name).expect("the session exists");
        session.subscriptions.insert(subscribe.filter.to_owned(), subscribed);
        Outcome::Subscribed { filter, is_new, since }
    }

    fn leave(&mut self, name: &SessionKey, filter: &str) -> bool {
        let before = self.sessions.get_mut(name).and_then(|session| session.subscriptions.remove(filter));
        let was_queued = before.as_ref().is_some_and(|before| before.number.is_some());
        if was_queued && self.queue(&name.0, filter).is_none() {
            self.announce(&name.0, filter, false);
        }
        before.is_some()
    }

    fn announce(&mut self, tenant: &str, filter: &str, is_wanted: bool) {
        let tenant = tenant.to_owned();
        let filter = filter.to_owned();
        self.effects.push(Effect::Interest { tenant, filter, is_wanted });
    }

    fn publish(&mut self, position: Position, publish: &PublishCommand<'_>) -> Outcome {
        if let Some(session) = &publish.session {
            let Some(name) = self.find(session) else { return Outcome::TakenOver };
            let state = self.sessions.get_mut(&name).expect("the session exists");
            if publish.packet_id > 0 && !state.received.insert(publish.packet_id) {
                return Outcome::Published(true);
            }
        }
        let publisher = publish.session.map_or(Position::START, |session| session.number);
        Outcome::Published(self.store(publish.tenant, position, publisher, publish.message))
    }

    fn store(&mut self, tenant: &str, position: Position, publisher: Position, bytes: &[u8]) -> bool {
        let message = decoded(bytes);
        let tenant = tenant.to_owned();
        let expires = message.properties().expiry_s.map(|expiry_s| self.time + u64::from(expiry_s) * 1000);
        if message.retain() {
            let key = (tenant.clone(), message.topic().clone());
            self.retained.remove(&key);
            if !message.payload().is_empty() {
                self.retained.insert(key, ModelRetainedMessage { position, bytes: bytes.to_vec(), expires });
            }
        }
        let sessions = self.sessions.iter().filter(|(name, _)| name.0 == tenant);
        let subscriptions = sessions.flat_map(|(_, session)| &session.subscriptions);
        let matching = subscriptions.filter(|(filter, _)| filter_matches(filter, message.topic()));
        let filters: BTreeSet<Position> = matching.filter_map(|(_, subscribed)| subscribed.number).collect();
        if message.qos() == QoS::AtMostOnce || filters.is_empty() {
            return false;
        }
        let filters = filters.into_iter().collect();
        let bytes = Bytes::copy_from_slice(bytes);
        self.effects.push(Effect::Stored { position, publisher, filters, message: bytes });
        self.messages.push(ModelMessage { tenant, position, message, expires });
        true
    }

    fn recover_outcome(
        &self,
        from: Process,
        number: u64,
        position: Position,
        command: &LogCommand<'_>,
    ) -> (Position, Outcome) {
        let outcome = match command {
            LogCommand::Claim(claim) => match self.sessions.get(&name(&claim.client)) {
                Some(state) if (state.holder, state.command) == (Some(from), number) => {
                    let is_present = state.number != state.claim;
                    Outcome::Claimed { session: state.number, claim: state.claim, is_present }
                }
                _ => Outcome::TakenOver,
            },
            LogCommand::Subscribe(subscribe) => {
                let name = self.find(&subscribe.session);
                let state = name.map(|name| self.sessions[&name].subscriptions.get(subscribe.filter));
                state.map_or(Outcome::TakenOver, |subscribed| {
                    subscribed.map_or(Outcome::Full, |&ModelSubscription { number: filter, since }| {
                        Outcome::Subscribed { filter, is_new: true, since }
                    })
                })
            }
            LogCommand::Unsubscribe { .. } => Outcome::Unsubscribed(true),
            LogCommand::Publish(publish) => {
                let key = (publish.tenant.to_owned(), decoded(publish.message).topic().clone());
                let position = self.retained.get(&key).map_or(position, |retained| {
                    Position(retained.position.0 - u64::from(retained.bytes != publish.message))
                });
                return (position, Outcome::Published(true));
            }
            _ => Outcome::Done,
        };
        (position, outcome)
    }

    /// Returns the positions of a session's queued messages.
    pub(crate) fn queued(&self, tenant: &str, session: &ModelSession) -> Vec<Position> {
        let is_wanted = |stored: &&ModelMessage| {
            let wants = |(filter, subscribed): (&String, &ModelSubscription)| {
                subscribed.number.is_some()
                    && stored.position > subscribed.since
                    && filter_matches(filter, stored.message.topic())
            };
            stored.tenant == tenant
                && stored.position > session.floor
                && !session.done.contains(&stored.position)
                && session.subscriptions.iter().any(wants)
        };
        self.messages.iter().filter(is_wanted).map(|stored| stored.position).collect()
    }

    /// Whether a message is above the floor of a session with a matching subscription.
    pub(crate) fn is_above_a_floor(&self, tenant: &str, position: Position) -> bool {
        let stored = self.messages.iter().find(|stored| stored.position == position);
        let topic = stored.expect("the message was published and has not expired").message.topic();
        self.sessions.iter().any(|(name, session)| {
            let mut queues =
                session.subscriptions.iter().filter(|(_, subscribed)| subscribed.number.is_some());
            name.0 == tenant
                && session.floor < position
                && queues.any(|(filter, _)| filter_matches(filter, topic))
        })
    }

    pub(crate) fn exchanges(session: &ModelSession) -> Vec<InFlightMessage> {
        session.exchanges.values().copied().collect()
    }
}
