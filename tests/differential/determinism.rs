//! Decides whether a script is valid and has only one correct outcome.
//!
//! This is not a model of a broker: mosquitto supplies the outcome. This module tracks only which steps may
//! still be in progress, and rejects a step that would race with one of them.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow};
use revoq_mqtt::{Level, QoS, SubscribeOptions, Topic, TopicFilter};

use crate::allowed;
use crate::script::{
    ClientAction, CloseMethod, ConnectOptions, MqttTestScript, SHORT_S, ScriptMessage, ScriptStep,
    ScriptStepKind, ScriptSubscription, WILL_TOPICS,
};

/// The error is the reason for rejecting a step.
type StepCheckResult<T = ()> = Result<T, &'static str>;

const NEEDS_V5: &str = "the step needs MQTT 5.0";

/// Fails with the first step that is invalid or has several correct outcomes.
pub(crate) fn check(script: &MqttTestScript) -> Result<()> {
    let mut state = DeterminismChecker::default();
    for (index, step) in script.0.iter().enumerate() {
        state.apply(step).map_err(|reason| anyhow!("step {} ({}): {reason}", index + 1, step.text))?;
    }
    require(!state.is_timer_running, allowed::TIMER_RUNNING).map_err(|reason| anyhow!("last step: {reason}"))
}

#[derive(Clone, Default)]
pub(crate) struct DeterminismChecker {
    pub(crate) sessions: BTreeMap<String, TrackedSession>,
    /// Messages published since the last `sync`.
    pub(crate) published: Vec<PublishedMessage>,
    /// Whether the next step must be `elapse`.
    pub(crate) is_timer_running: bool,
    /// Subscriptions that were changed, resumed or suspended, until their client awaits the response.
    changing: Vec<SubscriptionChange>,
    /// Subscriptions made since the last `sync`, whose retained messages may not have been read yet.
    reading: Vec<SubscriptionChange>,
    ever_subscribed: Vec<ScriptSubscription>,
    ever_retained: Vec<Topic>,
    /// The number of the current step.
    step: usize,
}

#[derive(Clone)]
struct SubscriptionChange {
    client: String,
    subscription: ScriptSubscription,
    step: usize,
}

#[derive(Clone)]
pub(crate) struct TrackedSession {
    /// The most recent CONNECT. Its will is removed once it is published or discarded.
    pub(crate) login: ConnectOptions,
    pub(crate) is_connected: bool,
    pub(crate) is_holding: bool,
    pub(crate) subscriptions: Vec<ScriptSubscription>,
    /// Whether messages may be in flight to the client.
    is_receiving: bool,
    /// Whether messages may be queued for the next connection.
    has_backlog: bool,
}

#[derive(Clone)]
pub(crate) struct PublishedMessage {
    pub(crate) message: ScriptMessage,
    /// The connected clients that will receive it.
    pub(crate) receivers: Vec<String>,
    publisher: String,
    acknowledgement: AckState,
    step: usize,
    /// Whether a copy may be in flight between nodes. That is possible even after the message is
    /// acknowledged.
    is_forwarded: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum AckState {
    Never,
    Expected,
    Received,
}

impl DeterminismChecker {
    /// Advances by one step. After an error, the state must be discarded.
    pub(crate) fn apply(&mut self, step: &ScriptStep) -> StepCheckResult {
        require(
            !self.is_timer_running || matches!(step.kind, ScriptStepKind::Elapse),
            allowed::TIMER_RUNNING,
        )?;
        self.step += 1;
        let ScriptStepKind::Client(name, action) = &step.kind else {
            self.sync();
            return Ok(());
        };
        match action {
            ClientAction::Connect(login) => self.connect(name, login),
            ClientAction::Publish(message) => {
                let is_v5 = self.connected(name)?.login.version.is_v5();
                let has_properties = message.has_properties || message.user_properties > 0;
                require(is_v5 || (message.expiry_s.is_none() && !has_properties), NEEDS_V5)?;
                self.publish(name, message)
            }
            ClientAction::Subscribe(subscription) => self.subscribe(name, subscription),
            ClientAction::Unsubscribe(filter) => self.unsubscribe(name, filter),
            ClientAction::Await => {
                self.connected(name)?;
                self.changing.retain(|change| change.client != *name);
                self.resolve(name, AckState::Received);
                Ok(())
            }
            ClientAction::Receive(payload) => self.receive(name, payload),
            ClientAction::Hold(_) => {
                let session = self.connected(name)?;
                require(!session.is_holding, "the client is already holding")?;
                session.is_holding = true;
                require(!session.is_receiving, allowed::DELIVERY_IN_PROGRESS)
            }
            ClientAction::Close(close) => self.close(name, *close),
            ClientAction::Abandon { .. } => {
                require(!self.sessions.contains_key(name), allowed::ABANDONED_SESSION)
            }
        }
    }

    fn sync(&mut self) {
        self.published.clear();
        self.changing.clear();
        self.reading.clear();
        self.is_timer_running = false;
        self.sessions.values_mut().for_each(|session| session.is_receiving = false);
    }

    fn connected(&mut self, name: &str) -> StepCheckResult<&mut TrackedSession> {
        self.sessions
            .get_mut(name)
            .filter(|session| session.is_connected)
            .ok_or("the client is not connected")
    }

    fn connect(&mut self, name: &str, login: &ConnectOptions) -> StepCheckResult {
        require(login.version.is_v5() || (login.expiry_s == 0 && login.will_delay_s == 0), NEEDS_V5)?;
        require(login.will_delay_s == 0 || login.expiry_s > 0, allowed::DELAYED_WILL_AT_SESSION_END)?;
        require(
            login.will.as_ref().is_none_or(|will| is_observed(&will.topic)),
            "a will must be under status/",
        )?;
        if self.connected(name).is_ok() {
            self.close(name, CloseMethod::Drop)?;
            require(!self.is_timer_running, allowed::TIMER_RUNNING)?;
        }
        let mut subscriptions = Vec::new();
        let mut is_receiving = false;
        if let Some(previous) = self.sessions.remove(name) {
            require(login.resume || previous.login.will.is_none(), allowed::DELAYED_WILL_AT_SESSION_END)?;
            require(!login.resume || previous.login.version == login.version, allowed::VERSION_CHANGE)?;
            for subscription in &previous.subscriptions {
                // An acknowledged message is already in the session's queue.
                let is_queued = subscription.options.qos > QoS::AtMostOnce;
                self.change(name, subscription, |published| is_queued && published.is_acknowledged())?;
            }
            if login.resume {
                subscriptions = previous.subscriptions;
                is_receiving = previous.has_backlog;
            }
        }
        let login = login.clone();
        let session = TrackedSession {
            login,
            is_connected: true,
            is_holding: false,
            subscriptions,
            is_receiving,
            has_backlog: false,
        };
        self.sessions.insert(name.to_owned(), session);
        Ok(())
    }

    fn close(&mut self, name: &str, close: CloseMethod) -> StepCheckResult {
        let mut session = self.connected(name)?.clone();
        self.sessions.remove(name);
        require(!session.is_receiving, allowed::DELIVERY_IN_PROGRESS)?;
        require(close != CloseMethod::DisconnectWithWill || session.login.version.is_v5(), NEEDS_V5)?;
        for subscription in &session.subscriptions {
            self.change(name, subscription, |_| false)?;
        }
        let expires = session.login.expiry_s == SHORT_S;
        let is_due = expires || session.login.will_delay_s <= SHORT_S;
        if close == CloseMethod::Disconnect {
            session.login.will = None;
        }
        if let Some(will) = session.login.will.take_if(|_| is_due) {
            require(!session.subscriptions.iter().any(|own| own.matches(&will.topic)), allowed::OWN_WILL)?;
            self.publish(name, &will)?;
            self.is_timer_running = session.login.will_delay_s > 0;
        }
        self.is_timer_running |= expires;
        self.resolve(name, AckState::Never);
        if session.login.is_persistent() && !expires {
            self.sessions.insert(name.to_owned(), TrackedSession { is_connected: false, ..session });
        }
        Ok(())
    }

    fn publish(&mut self, name: &str, message: &ScriptMessage) -> StepCheckResult {
        let topic = &message.topic;
        let races = |change: &SubscriptionChange| change.client != name && change.subscription.matches(topic);
        require(!self.changing.iter().any(races), allowed::PUBLISH_RACES_SUBSCRIPTION)?;
        if message.retain {
            require(!self.reading.iter().any(races), allowed::RETAINED_WRITE_RACES_READ)?;
            let mut others =
                self.published.iter().filter(|other| other.publisher != name && other.message.retain);
            let is_ordered = others.all(|other| other.message.topic != *topic || other.is_acknowledged());
            require(is_ordered, allowed::RETAINED_WRITES_RACE)?;
            self.ever_retained.push(topic.clone());
        }
        let mut receivers = Vec::new();
        for (client, session) in &mut self.sessions {
            let Some(subscription) = session.subscriptions.iter().find(|one| one.matches(topic)) else {
                continue;
            };
            session.has_backlog |= session.is_holding || !session.is_connected;
            if session.is_connected && !(subscription.options.no_local && client == name) {
                session.is_receiving = true;
                receivers.push(client.clone());
            }
        }
        if message.expiry_s == Some(SHORT_S) {
            require(receivers.is_empty() && !is_observed(topic), allowed::TIMER_RUNNING)?;
            self.is_timer_running = true;
        }
        let is_acknowledged = message.qos > QoS::AtMostOnce;
        self.published.push(PublishedMessage {
            message: message.clone(),
            receivers,
            publisher: name.to_owned(),
            acknowledgement: if is_acknowledged { AckState::Expected } else { AckState::Never },
            step: self.step,
            is_forwarded: is_observed(topic) || self.ever_subscribed.iter().any(|one| one.matches(topic)),
        });
        Ok(())
    }

    fn subscribe(&mut self, name: &str, new: &ScriptSubscription) -> StepCheckResult {
        self.change(name, new, |published| published.is_acknowledged() && !published.is_forwarded)?;
        let finds_retained = self.ever_retained.iter().any(|topic| new.matches(topic));
        let session = self.connected(name)?;
        let plain = SubscribeOptions { qos: new.options.qos, ..SubscribeOptions::default() };
        require(session.login.version.is_v5() || (new.options == plain && new.id.is_none()), NEEDS_V5)?;
        if let Some(index) = session.subscriptions.iter().position(|old| old.filter == new.filter) {
            let old = session.subscriptions.remove(index);
            let flags = |one: &ScriptSubscription| (one.options.no_local, one.options.retain_as_published);
            require(flags(&old) == flags(new), allowed::REPLACED_OPTIONS)?;
            require(old == *new || !session.is_receiving, allowed::DELIVERY_IN_PROGRESS)?;
        }
        let overlaps = session
            .subscriptions
            .iter()
            .any(|old| overlap(&old.filter, &new.filter) && !allowed::may_overlap(old, new));
        require(!overlaps, allowed::OVERLAPPING_SUBSCRIPTIONS)?;
        session.subscriptions.push(new.clone());
        session.is_receiving |= finds_retained;
        session.has_backlog |= finds_retained && session.is_holding;
        self.reading.push(SubscriptionChange {
            client: name.to_owned(),
            subscription: new.clone(),
            step: self.step,
        });
        self.ever_subscribed.push(new.clone());
        Ok(())
    }

    fn unsubscribe(&mut self, name: &str, filter: &TopicFilter) -> StepCheckResult {
        let session = self.connected(name)?;
        let Some(index) = session.subscriptions.iter().position(|old| old.filter == *filter) else {
            return Ok(());
        };
        require(!session.is_receiving, allowed::DELIVERY_IN_PROGRESS)?;
        let old = session.subscriptions.remove(index);
        self.change(name, &old, |_| false)
    }

    /// Receiving a message proves that its publisher's earlier subscription changes have taken effect.
    fn receive(&mut self, name: &str, payload: &str) -> StepCheckResult {
        let published =
            self.published.iter().find(|one| !payload.is_empty() && one.message.payload == payload);
        let published = published.filter(|one| one.receivers.iter().any(|receiver| receiver == name));
        let published = published.ok_or("the message is not in flight to the client")?;
        self.changing.retain(|change| change.client != published.publisher || change.step >= published.step);
        Ok(())
    }

    /// Starts a change to a subscription. Fails if another client's matching message could race with it.
    fn change(
        &mut self,
        name: &str,
        changed: &ScriptSubscription,
        is_settled: impl Fn(&PublishedMessage) -> bool,
    ) -> StepCheckResult {
        let mut others = self.published.iter().filter(|published| published.publisher != name);
        let is_ordered =
            others.all(|published| !changed.matches(&published.message.topic) || is_settled(published));
        self.changing.push(SubscriptionChange {
            client: name.to_owned(),
            subscription: changed.clone(),
            step: self.step,
        });
        require(is_ordered, allowed::PUBLISH_RACES_SUBSCRIPTION)
    }

    /// Sets the outcome of all acknowledgements that a client expects.
    fn resolve(&mut self, name: &str, outcome: AckState) {
        for published in &mut self.published {
            if published.publisher == name && published.acknowledgement == AckState::Expected {
                published.acknowledgement = outcome;
            }
        }
    }
}

impl PublishedMessage {
    fn is_acknowledged(&self) -> bool {
        self.acknowledgement == AckState::Received
    }
}

fn require(condition: bool, reason: &'static str) -> StepCheckResult {
    if condition { Ok(()) } else { Err(reason) }
}

fn is_observed(topic: &Topic) -> bool {
    topic.as_str().starts_with(WILL_TOPICS)
}

/// Whether some topic matches both filters.
fn overlap(one: &TopicFilter, other: &TopicFilter) -> bool {
    let mut one = one.levels();
    let mut other = other.levels();
    loop {
        match (one.next(), other.next()) {
            (Some(Level::Multi), _) | (_, Some(Level::Multi)) | (None, None) => return true,
            (Some(Level::Name(one)), Some(Level::Name(other))) if one != other => return false,
            (None, _) | (_, None) => return false,
            _ => {}
        }
    }
}
