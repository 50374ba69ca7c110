//! The event loop: reads input, publishes as the window and rate allow, and flushes output.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Buf as _;
use futures_util::FutureExt as _;
use hdrhistogram::Histogram;
use revoq_mqtt::{QoS, SubscribeOptions};
use rustix::event::epoll;
use rustix::fd::OwnedFd;
use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};

use super::clients::{LoadPublisher, LoadSubscriber, read_stamp};
use super::connection::{CONNECTS_IN_FLIGHT, blocking, open_spread};
use super::order::SequenceTracker;
use super::wire::frame;
use super::{DeliveryCounts, DeliveryResults, MessagesJob, TrafficShape};
use crate::client::{BufferedStream, MqttClient, READ_BYTES, Socket, Waiting};
use crate::report::statistics::LatencySummary;
use crate::system::clock::now_ns;
use crate::system::usage::UsageMeter;

/// The longest time that one iteration waits for events.
const POLL_TIMEOUT: Timespec = Timespec { tv_sec: 0, tv_nsec: 20_000_000 };
const TIMER_TOKEN: u64 = u64::MAX;
/// The minimum timer interval. At higher rates, several messages are due per tick.
const TICK_MIN_NS: u64 = 50_000;
/// After this long without input, outstanding QoS 0 messages count as lost and free their window slots.
const STALLED_NS: u64 = 1_000_000_000;
/// The same timeout for QoS 1 and 2. It is longer because a server may temporarily lose its message log.
const STALLED_ACKNOWLEDGED_NS: u64 = 10_000_000_000;

struct LoadEventLoop<'a> {
    job: &'a MessagesJob,
    epoll: OwnedFd,
    timer: Option<OwnedFd>,
    events: Vec<epoll::Event>,
    /// Publishers, then subscribers.
    links: Vec<BufferedStream>,
    /// For each link, whether the socket's send buffer is full.
    blocked: Vec<bool>,
    publishers: Vec<LoadPublisher>,
    /// The members of a shared subscription count as one subscriber.
    subscribers: Vec<LoadSubscriber>,
    latency: Histogram<u64>,
    deliveries: u64,
    /// When the last message or acknowledgement arrived.
    last_input_ns: u64,
    pace: Option<PublishPacer>,
}

/// Sends one message every `every_ns`, from each publisher in turn.
struct PublishPacer {
    begun: u64,
    every_ns: u64,
    done: u64,
}

/// Runs the job from the first connection to the last message.
pub(super) fn run(job: &MessagesJob) -> Result<DeliveryResults> {
    measure(job, |event_loop| event_loop.run_for(job.measured))
}

/// Runs the job on a thread of this process, and measures for as long as `work` takes.
pub(crate) async fn messages_during<T>(
    job: MessagesJob,
    work: impl Future<Output = T>,
) -> Result<(T, DeliveryResults)> {
    let (warmed_up, mut running) = tokio::sync::mpsc::channel(1);
    let clients = tokio::task::spawn_blocking(move || {
        measure(&job, |event_loop| {
            warmed_up.try_send(())?;
            while !warmed_up.is_closed() {
                event_loop.run_for(Duration::ZERO)?;
            }
            Ok(())
        })
    });
    running.recv().await;
    let outcome = work.await;
    drop(running);
    Ok((outcome, clients.await??))
}

fn measure(
    job: &MessagesJob,
    interval: impl FnOnce(&mut LoadEventLoop<'_>) -> Result<()>,
) -> Result<DeliveryResults> {
    let mut event_loop = LoadEventLoop::open(job)?;
    event_loop.run_for(job.warm)?;
    if job.is_drained {
        event_loop.drain()?;
    }
    event_loop.latency.reset();
    let servers = UsageMeter::start(&job.processes)?;
    let clients = UsageMeter::start(&[std::process::id()])?;
    let deliveries = event_loop.deliveries;
    let begun = now_ns();
    if let Some(pace) = event_loop.pace.as_mut().filter(|_| job.is_drained) {
        // Resume with one message due, instead of a burst of all that became due meanwhile.
        pace.begun = begun.saturating_sub((pace.done + 1) * pace.every_ns);
    }
    interval(&mut event_loop)?;
    if job.is_drained {
        event_loop.drain()?;
    }
    let deliveries = event_loop.deliveries - deliveries;
    let ended = now_ns();
    let usage = servers.read()?;
    let clients_cpu_us = clients.read()?.cpu_us();
    let latency = LatencySummary::of_histogram(&event_loop.latency);
    event_loop.drain()?;
    Ok(DeliveryResults {
        deliveries,
        seconds: (ended - begun) as f64 / 1e9,
        server_cpu_us: usage.cpu_us(),
        clients_cpu_us,
        latency,
        counts: event_loop.counts(),
        usage,
    })
}

impl<'a> LoadEventLoop<'a> {
    fn open(job: &'a MessagesJob) -> Result<LoadEventLoop<'a>> {
        let qos = QoS::try_from(job.qos).map_err(|fault| anyhow::anyhow!("QoS {}: {fault:?}", job.qos))?;
        let (publishers, subscribers) = job.shape.publishers_and_subscribers(job.clients);
        let topic = |n: usize| format!("{}/{n}", job.name);
        let filter = |n| match job.shape {
            TrafficShape::FanOut => topic(0),
            TrafficShape::FanIn if job.shared.is_some() => format!("$share/backend/{}/+", job.name),
            TrafficShape::FanIn => format!("{}/+", job.name),
            TrafficShape::Pairs => topic(n),
        };
        let mut links =
            open_spread(&job.from, &format!("{}-from", job.name), publishers, CONNECTS_IN_FLIGHT, |_, _| {
                Ok(())
            })?;
        let name = format!("{}-to", job.name);
        let count = job.shared.unwrap_or(subscribers);
        let options = SubscribeOptions { qos, ..SubscribeOptions::default() };
        let subscribe = |n, link: &mut MqttClient| blocking(link.subscribe_all(&[filter(n)], options));
        links.extend(open_spread(&job.to, &name, count, CONNECTS_IN_FLIGHT, subscribe)?);
        let mut links: Vec<_> = links.into_iter().map(|client| client.stream).collect();
        let subscribers = (0..subscribers).map(|n| match job.shape {
            TrafficShape::FanOut => LoadSubscriber::new(0, 1),
            TrafficShape::FanIn => LoadSubscriber::new(0, job.clients),
            TrafficShape::Pairs => LoadSubscriber::new(n, 1),
        });
        let subscribers = subscribers.collect();
        let publishers = (0..publishers).map(|n| LoadPublisher::new(&topic(n), qos, job.payload));
        let publishers = publishers.collect::<Result<_>>()?;
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        for (n, link) in links.iter_mut().enumerate() {
            match &mut link.socket {
                Socket::Quic(stream) => stream.waiting = Waiting::Fail,
                socket => rustix::io::ioctl_fionbio(socket, true)?,
            }
            epoll::add(&epoll, &link.socket, epoll::EventData::new_u64(n as u64), epoll::EventFlags::IN)?;
        }
        let mut event_loop = LoadEventLoop {
            job,
            epoll,
            timer: None,
            events: Vec::with_capacity(links.len() + 1),
            blocked: vec![false; links.len()],
            links,
            publishers,
            subscribers,
            latency: Histogram::new(3)?,
            deliveries: 0,
            last_input_ns: now_ns(),
            pace: None,
        };
        event_loop.set_pace()?;
        Ok(event_loop)
    }

    fn set_pace(&mut self) -> Result<()> {
        let Some(rate) = self.job.rate else { return Ok(()) };
        let each = if self.job.shape == TrafficShape::FanOut { self.job.clients } else { 1 } as u64;
        let every_ns = 1_000_000_000 * each / u64::from(rate.max(1));
        let tick = every_ns.max(TICK_MIN_NS);
        let tick = Timespec {
            tv_sec: i64::try_from(tick / 1_000_000_000)?,
            tv_nsec: (tick % 1_000_000_000).try_into()?,
        };
        let timer = rustix::time::timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK)?;
        let each = Itimerspec { it_interval: tick, it_value: tick };
        rustix::time::timerfd_settime(&timer, TimerfdTimerFlags::empty(), &each)?;
        epoll::add(&self.epoll, &timer, epoll::EventData::new_u64(TIMER_TOKEN), epoll::EventFlags::IN)?;
        self.timer = Some(timer);
        self.pace = Some(PublishPacer { begun: now_ns(), every_ns, done: 0 });
        Ok(())
    }

    fn run_for(&mut self, time: Duration) -> Result<()> {
        let end = now_ns() + u64::try_from(time.as_nanos())?;
        loop {
            self.publish();
            self.poll_once()?;
            if now_ns() >= end {
                return Ok(());
            }
        }
    }

    /// Waits for the messages in flight without publishing more.
    fn drain(&mut self) -> Result<()> {
        while self.has_in_flight() && now_ns() < self.last_input_ns + 2 * self.stalled_ns() {
            self.poll_once()?;
        }
        Ok(())
    }

    fn stalled_ns(&self) -> u64 {
        if self.job.qos == 0 { STALLED_NS } else { STALLED_ACKNOWLEDGED_NS }
    }

    fn has_in_flight(&self) -> bool {
        let unheard = |n| self.seen(n) < self.publishers[n].sent || self.publishers[n].unacknowledged() > 0;
        (0..self.publishers.len()).any(unheard)
    }

    /// Runs one iteration: writes, waits for events, and reads.
    fn poll_once(&mut self) -> Result<()> {
        for n in 0..self.links.len() {
            self.send(n).with_context(|| self.name(n))?;
        }
        let mut events = std::mem::take(&mut self.events);
        epoll::wait(&self.epoll, rustix::buffer::spare_capacity(&mut events), Some(&POLL_TIMEOUT))?;
        for event in events.drain(..) {
            let flags = event.flags;
            let data = event.data.u64();
            if data == TIMER_TOKEN {
                let timer = self.timer.as_ref().context("a timer event arrived without a timer")?;
                rustix::io::read(timer, &mut [0; 8])?;
                continue;
            }
            let n = usize::try_from(data)?;
            if flags.contains(epoll::EventFlags::OUT) {
                self.set_blocked(n, false)?;
            }
            if flags.intersects(epoll::EventFlags::IN | epoll::EventFlags::ERR | epoll::EventFlags::HUP) {
                self.receive(n).with_context(|| self.name(n))?;
            }
        }
        self.events = events;
        Ok(())
    }

    fn send(&mut self, n: usize) -> Result<()> {
        if let Socket::Quic(stream) = &mut self.links[n].socket
            && stream.is_due()
        {
            self.receive(n)?;
        }
        let link = &mut self.links[n];
        let is_full =
            link.has_output() && !self.blocked[n] && link.flush().now_or_never().transpose()?.is_none();
        // A QUIC stream gets room by receiving, although its socket is always writable.
        if is_full && !matches!(link.socket, Socket::Quic(_)) {
            self.set_blocked(n, true)?;
        }
        Ok(())
    }

    fn name(&self, n: usize) -> String {
        match n.checked_sub(self.publishers.len()) {
            None => format!("publisher {n}"),
            Some(n) => format!("subscriber {n}"),
        }
    }

    fn set_blocked(&mut self, n: usize, blocked: bool) -> Result<()> {
        self.blocked[n] = blocked;
        let room = if blocked { epoll::EventFlags::OUT } else { epoll::EventFlags::empty() };
        let data = epoll::EventData::new_u64(n as u64);
        epoll::modify(&self.epoll, &self.links[n].socket, data, epoll::EventFlags::IN | room)?;
        Ok(())
    }

    fn receive(&mut self, n: usize) -> Result<()> {
        let link = &mut self.links[n];
        while let Some(count) = link.fill().now_or_never().transpose()? {
            ensure!(count > 0, "the server closed the connection");
            if count < READ_BYTES {
                break;
            }
        }
        if link.input.is_empty() {
            return Ok(());
        }
        self.last_input_ns = now_ns();
        let input = &link.input[..];
        let mut taken = 0;
        while let Some((frame, size)) = frame(&input[taken..])? {
            taken += size;
            match n.checked_sub(self.publishers.len()) {
                None => self.publishers[n].receive(&frame, &mut link.output)?,
                Some(subscriber) => {
                    if let Some(stamp) = read_stamp(&frame, self.job.to[0].is_v5)? {
                        let subscriber = if self.job.shared.is_some() { 0 } else { subscriber };
                        self.subscribers[subscriber].receive(stamp)?;
                        self.deliveries += 1;
                        self.latency.record(self.last_input_ns.saturating_sub(stamp.sent_ns).max(1))?;
                    }
                    LoadSubscriber::acknowledge(&frame, &mut link.output);
                }
            }
        }
        link.input.advance(taken);
        Ok(())
    }

    /// Returns how many of a publisher's messages all its subscribers have received or stopped waiting for.
    fn seen(&self, publisher: usize) -> u64 {
        let seen =
            if self.job.shared.is_some() { SequenceTracker::seen_unordered } else { SequenceTracker::seen };
        let audience = &self.subscribers[self.audience(publisher)];
        audience.iter().filter_map(|one| one.stream_from(publisher)).map(seen).min().unwrap_or_default()
    }

    /// Returns the indexes of a publisher's subscribers.
    fn audience(&self, publisher: usize) -> Range<usize> {
        match self.job.shape {
            TrafficShape::FanOut => 0..self.job.clients,
            TrafficShape::FanIn => 0..1,
            TrafficShape::Pairs => publisher..publisher + 1,
        }
    }

    fn publish(&mut self) {
        let now = now_ns();
        if now > self.last_input_ns + self.stalled_ns() && self.has_in_flight() {
            self.write_off(now);
        }
        if let Some(mut pace) = self.pace.take() {
            let due = now.saturating_sub(pace.begun) / pace.every_ns;
            while pace.done < due {
                let n = usize::try_from(pace.done % self.publishers.len() as u64).unwrap_or_default();
                if self.free_window(n) == 0 {
                    break;
                }
                self.publishers[n].put(n, now, &mut self.links[n].output);
                pace.done += 1;
            }
            self.pace = Some(pace);
            return;
        }
        for n in 0..self.publishers.len() {
            for _ in 0..self.free_window(n) {
                self.publishers[n].put(n, now, &mut self.links[n].output);
            }
        }
    }

    /// Returns how many messages a publisher may send now.
    fn free_window(&self, n: usize) -> u64 {
        let publisher = &self.publishers[n];
        let in_flight = (publisher.sent - self.seen(n)).max(publisher.unacknowledged());
        (self.job.window as u64).saturating_sub(in_flight)
    }

    fn write_off(&mut self, now: u64) {
        for (n, publisher) in self.publishers.iter_mut().enumerate() {
            publisher.write_off();
            for subscriber in &mut self.subscribers {
                subscriber.write_off(n, publisher.sent);
            }
        }
        self.last_input_ns = now;
    }

    fn counts(&self) -> DeliveryCounts {
        let mut counts = DeliveryCounts::default();
        for (n, publisher) in self.publishers.iter().enumerate() {
            counts.unacknowledged += publisher.never_acknowledged();
            for stream in self.subscribers[self.audience(n)].iter().filter_map(|one| one.stream_from(n)) {
                counts.add(stream.counts(publisher.sent));
            }
        }
        if self.job.shared.is_some() {
            // MQTT defines no order between the members.
            counts.reordered = 0;
        }
        counts
    }
}
