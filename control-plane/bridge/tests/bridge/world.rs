//! A driver with simulated time and seeded scheduling.

use bytes::Bytes;
use revoq_bridge::{Link, LinkConfig, Page, PageRequest, ProgressTracker, Report, Side};
use revoq_credentials::bridge::{BridgeOptions, BridgeRule};
use revoq_message::{Message, MonotonicMillis};
use revoq_message_log::Position;
use revoq_message_log::bridge::{BridgeProgress, BridgeRules};
use revoq_message_log::query::webhooks::WebhookMessage;
use revoq_message_log::set_aside::RefusalSource;
use revoq_message_log::webhook::{WebhookId, WebhookProgress, WebhookSubscription};
use revoq_mqtt::{Connect, Publish, PublishProperties, QoS, matches};

use crate::server::Server;

const STEP_MS: u64 = 10;

#[derive(Default)]
pub(crate) struct World {
    pub(crate) seed: u64,
    pub(crate) now: u64,
    /// Whether every step moves all bytes, instead of a random number of them.
    pub(crate) is_fast: bool,
    pub(crate) rules: BridgeRules,
    pub(crate) options: BridgeOptions,
    /// Whether the upgrade that lets the log set messages aside is unfinished.
    pub(crate) is_upgrading: bool,
    /// The local topics of the messages that were set aside.
    pub(crate) set_aside: Vec<String>,
    pub(crate) resent: u64,
    /// The outbound queue. Positions start at 1.
    pub(crate) queue: Vec<Publish>,
    /// In the order of their topics.
    pub(crate) retained: Vec<Publish>,
    pub(crate) lost: u64,
    /// Whether the bridge is deleted at the end of a run.
    pub(crate) is_deleted: bool,
    pub(crate) peer: Server,
    pub(crate) local: Server,
    /// The last report.
    pub(crate) progress: WebhookProgress,
    /// `None` on a new leader.
    pub(crate) tracker: Option<ProgressTracker>,
    request: Option<PageRequest>,
}

pub(crate) fn message(topic: &str, bytes: usize) -> Publish {
    let topic = topic.parse().expect("a topic");
    let payload = Bytes::from(vec![b'x'; bytes]);
    let properties = PublishProperties::default();
    Publish { dup: false, qos: QoS::AtLeastOnce, retain: false, topic, packet_id: None, properties, payload }
}

pub(crate) fn rules(lines: &[&str]) -> Vec<BridgeRule> {
    lines.iter().map(|line| line.parse().expect("a rule")).collect()
}

impl World {
    pub(crate) fn new(lines: &[&str]) -> World {
        World { rules: BridgeRules { current: rules(lines), ..BridgeRules::default() }, ..World::default() }
    }

    pub(crate) fn random(&mut self, below: u16) -> u16 {
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.seed >> 48) as u16 % below
    }

    pub(crate) fn bridge(&self) -> BridgeProgress {
        self.progress.bridge.clone().unwrap_or_default()
    }

    pub(crate) fn is_active(&self) -> bool {
        self.bridge().connected_since.is_some() && self.bridge().problem.is_none()
    }

    #[track_caller]
    pub(crate) fn assert_error(&self, text: &str) {
        let error = &self.progress.last_error;
        assert!(error.as_ref().is_some_and(|(_, error)| error.contains(text)), "{error:?}");
    }

    pub(crate) fn run(&mut self, duration_ms: u64) {
        self.run_with(duration_ms, |_| {});
    }

    /// Connects, reconnects after failures, and finally cuts the connections. `each` runs before every step.
    pub(crate) fn run_with(&mut self, duration_ms: u64, mut each: impl FnMut(&mut World)) {
        let subscription = WebhookSubscription {
            id: WebhookId { tenant: "t".to_owned(), revision: 1 },
            filter: "$share/bridge-1-0/$SYS/queue".to_owned(),
            queue: Position::START,
            progress: WebhookProgress::default(),
            rules: Some(self.rules.clone()),
        };
        let mut tracker = self.tracker.take().unwrap_or_else(|| ProgressTracker::new(self.progress.clone()));
        tracker.handle_start(1);
        let end = self.now + duration_ms;
        while self.now < end {
            let connect = Connect::new(self.peer.version(), "bridge".parse().expect("a client ID"));
            let address = String::new();
            let tunnel = Some(connect.client_id.clone());
            let subscription = &subscription;
            let options = &self.options.clone();
            let connected_at = Position(self.queue.len() as u64);
            let config =
                LinkConfig { subscription, address, epoch: 0, connect, tunnel, options, connected_at };
            let mut link = Link::new(self.now, config, &mut tracker).expect("a valid login");
            let mut error = None;
            while self.now < end && error.is_none() {
                let queued = self.queue.len();
                each(self);
                if self.queue.len() > queued {
                    link.handle_queued();
                }
                error = self.step(&mut link).err().map(|error| link.explain(&error));
            }
            link.close(self.is_deleted);
            if self.is_deleted {
                self.peer.input.extend_from_slice(link.output(Side::Peer));
                self.peer.run();
            }
            if let Some(error) = error {
                self.now += tracker.handle_failure(self.now, self.seed, &error);
                self.commit(tracker.poll_report().expect("the failure is reported"));
            }
            self.request = None;
            self.peer.disconnect();
            self.local.disconnect();
        }
        self.tracker = Some(tracker);
    }

    fn step(&mut self, link: &mut Link<'_>) -> Result<(), String> {
        self.now += STEP_MS;
        for side in [Side::Peer, Side::Local] {
            let [up, down] = [(); 2].map(|()| [0, 1, 30, 500, 65_536][usize::from(self.random(5))]);
            let [up, down] = if self.is_fast { [usize::MAX; 2] } else { [up, down] };
            let server = if side == Side::Peer { &mut self.peer } else { &mut self.local };
            let up = link.output(side).len().min(up);
            server.input.extend_from_slice(&link.output(side)[..up]);
            link.handle_written(side, up);
            server.run();
            let down = server.output.len().min(down);
            if down > 0 && link.wants_input(side) {
                link.handle_input(self.now, side, &server.output.split_to(down));
            }
        }
        if self.random(3) == 0
            && let Some(request) = self.request.take()
        {
            link.handle_page(self.now, self.read(request));
        }
        link.advance(self.now)?;
        assert!(link.next_timeout(self.now) > self.now, "the driver would spin");
        if let Some(request) = link.poll_request() {
            assert!(self.request.replace(request).is_none(), "one read at a time");
        }
        if let Some(report) = link.poll_report() {
            self.commit(report);
        }
        if self.peer.is_closed && self.peer.output.is_empty() && link.output(Side::Peer).is_empty() {
            link.handle_peer_closed(self.now);
            return Err("the peer closed the connection".to_owned());
        }
        Ok(())
    }

    fn commit(&mut self, (progress, refusals): Report) {
        self.progress = progress;
        self.set_aside.extend(refusals.into_iter().map(|refusal| match refusal.source {
            RefusalSource::Queue(Position(at)) => {
                self.queue[usize::try_from(at - 1).expect("small")].topic.to_string()
            }
            RefusalSource::Retained(topic) => topic,
        }));
    }

    fn read(&self, request: PageRequest) -> Page {
        let stored = |(publish, position): (&Publish, u64)| WebhookMessage {
            position: Position(position),
            received: 0,
            message: Message::new(publish.clone(), MonotonicMillis(0)),
        };
        let page = Page {
            lost: self.lost,
            may_set_aside: !self.is_upgrading,
            resent: self.resent,
            ..Page::default()
        };
        let Some((filter, after)) = request.retained else {
            let unread = self.queue.iter().zip(1..).filter(|(_, position)| *position > request.after.0);
            let current = self.queue.iter().zip(1..).filter(|(publish, _)| self.retained.contains(publish));
            let still_retained = current.map(|(_, position)| Position(position)).collect();
            return Page { messages: unread.take(50).map(stored).collect(), still_retained, ..page };
        };
        let is_unread =
            |publish: &&Publish| matches(&filter, &publish.topic) && Some(&publish.topic) > after.as_ref();
        let messages: Vec<_> = self.retained.iter().filter(is_unread).zip(0..3).map(stored).collect();
        Page { next: messages.last().map(|last| last.message.topic().clone()), messages, ..page }
    }
}
