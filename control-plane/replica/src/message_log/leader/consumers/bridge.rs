//! Driver: connects one bridge, and again after each failure or change.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::Fuse;
use revoq_bridge::{Link, LinkConfig, Page, PageRequest, ProgressTracker, Report};
use revoq_credentials::settings::table::OUTBOUND_ALLOW;
use revoq_integrations::bridges::{BridgeStatus, dial, pause_reason, subscription_id};
use revoq_message_log::Position;
use revoq_message_log::webhook::{WebhookProgress, WebhookSubscription};
use revoq_state::bridges::Bridge;
use revoq_state::query;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::sockets::Sockets;
use super::{Consumers, LeaderContext};
use crate::blocking::run_blocking;
use crate::error::Error;

/// The shortest time between two reads of an idle bridge's configuration.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The pause in which a busy peer's acknowledgements accumulate, so that one write answers many.
const BATCH_DELAY: Duration = Duration::from_millis(2);
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Runs until the bridge is deleted.
pub(super) async fn run(
    context: Arc<LeaderContext>,
    shared: Arc<Consumers>,
    mut bridge: Bridge,
    subscription: WebhookSubscription,
) -> Result<(), Error> {
    let progress = subscription.progress.clone();
    let subscription = &Arc::new(subscription);
    let mut reported =
        Reported { totals: totals(&progress), error: progress.last_error.clone(), logged: None };
    let mut progress = ProgressTracker::new(progress);
    while let Some(configured) = Configured::read(&context, &bridge)? {
        let driver = BridgeDriver { context: &context, shared: &shared, subscription, configured };
        progress.handle_start(driver.configured.bridge.revision.0);
        driver.report(progress.poll_report(), &mut reported);
        if driver.configured.is_paused {
            driver.changed().await;
        } else {
            driver.run(&mut progress, &mut reported).await;
        }
        bridge = driver.configured.bridge;
    }
    Ok(())
}

/// The credential state on which a connection depends.
#[derive(PartialEq, Eq)]
struct Configured {
    bridge: Bridge,
    /// The value of `outbound_allow`.
    allowed: String,
    is_paused: bool,
}

impl Configured {
    /// Returns `None` if the bridge is deleted.
    fn read(context: &LeaderContext, known: &Bridge) -> Result<Option<Configured>, Error> {
        let state = context.cluster.state.stale_read()?;
        let stored = query::bridge(&state, &known.tenant, &known.name)?;
        let Some(bridge) = stored.filter(|stored| stored.id == known.id) else { return Ok(None) };
        let is_paused = pause_reason(&state, &bridge)?.is_some();
        Ok(Some(Configured { bridge, allowed: query::setting(&state, &OUTBOUND_ALLOW, None)?, is_paused }))
    }
}

/// The progress that the metrics and the log already reflect.
struct Reported {
    totals: [u64; 4],
    error: Option<(u64, String)>,
    logged: Option<Instant>,
}

/// Runs a bridge with one configuration.
struct BridgeDriver<'a> {
    context: &'a Arc<LeaderContext>,
    shared: &'a Consumers,
    /// Identifies the queue. Its rules and progress may be outdated.
    subscription: &'a Arc<WebhookSubscription>,
    configured: Configured,
}

impl BridgeDriver<'_> {
    /// Runs until the configuration changes.
    async fn run(&self, progress: &mut ProgressTracker, reported: &mut Reported) {
        while let Err(error) = self.serve(progress, reported).await
            && self.is_current()
        {
            self.context.cluster.state.counts.bridges.failures.inc();
            let delay = progress.handle_failure(self.now(), rand::random(), &error);
            self.report(progress.poll_report(), reported);
            if timeout(Duration::from_millis(delay), self.changed()).await.is_ok() {
                return;
            }
        }
    }

    /// Serves one connection, until it fails or the configuration changes.
    async fn serve(&self, progress: &mut ProgressTracker, reported: &mut Reported) -> Result<(), String> {
        let (subscription, mut sockets) = tokio::select! {
            opened = self.open() => opened?,
            () = self.changed() => return Ok(()),
        };
        let bridge = &self.configured.bridge;
        let cluster = &self.context.cluster;
        let options = bridge.config.options.clone().unwrap_or_default();
        let config = LinkConfig {
            options: &options,
            connected_at: Position::end_of(
                self.context.group.reader().map_err(|error| error.to_string())?.applied(),
            ),
            subscription: &subscription,
            address: bridge.config.address.to_string(),
            epoch: cluster.state.epoch().map_err(|error| error.to_string())?.0,
            connect: dial::login(cluster.seal.as_ref(), &bridge.config)?,
            tunnel: bridge.device.as_ref().and_then(|_| format!("revoq-bridge-{}", bridge.name).parse().ok()),
        };
        let mut link = Link::new(self.now(), config, progress)?;
        let ended =
            self.forward(&mut link, &mut sockets, reported).await.map_err(|error| link.explain(&error));
        link.close(matches!(Configured::read(self.context, bridge), Ok(None)));
        sockets.close(&link).await;
        ended
    }

    async fn open(&self) -> Result<(WebhookSubscription, Sockets), String> {
        let subscription = loop {
            if let Some(confirmed) = self.confirmed().map_err(|error| error.to_string())? {
                break confirmed;
            }
            sleep(POLL_INTERVAL).await;
        };
        let Bridge { tenant, config, device, .. } = &self.configured.bridge;
        let context = self.context;
        let identity = dial::identity(context.cluster.seal.as_ref(), config)?;
        let (peer, address) = dial::connect(&self.configured.allowed.parse()?, config, identity).await?;
        let mut tunnel = None;
        if let Some(device) = device {
            let opened = context.tunnels.open(tenant, device, address).await;
            tunnel = Some(opened.map_err(|error| format!("cannot publish inbound messages: {error}"))?);
        }
        // A deposed leader would take the session at the peer from its successor.
        context.group.prove_leadership().await.map_err(|error| error.to_string())?;
        Ok((subscription, Sockets::new(peer, tunnel)))
    }

    /// Returns the subscription once the current rules are confirmed. Until then, a creation may be rolled back.
    fn confirmed(&self) -> Result<Option<WebhookSubscription>, Error> {
        let credentials = self.context.cluster.state.stale_read()?;
        let messages = self.context.group.reader()?;
        let status = BridgeStatus::read(&credentials, &messages, &self.configured.bridge)?;
        Ok(status.subscription.filter(|_| status.is_confirmed))
    }

    async fn forward(
        &self,
        link: &mut Link<'_>,
        sockets: &mut Sockets,
        reported: &mut Reported,
    ) -> Result<(), String> {
        let mut queued = self.shared.watch(self.subscription.queue);
        let mut changed = pin!(self.changed());
        let mut reading = pin!(Fuse::terminated());
        let mut timer = pin!(sleep(Duration::ZERO));
        let mut timer_at = 0;
        loop {
            let now = self.now();
            link.advance(now)?;
            if let Some(request) = link.poll_request() {
                reading.set(self.read(request).fuse());
            }
            self.report(link.poll_report(), reported);
            let due = link.next_timeout(now);
            if std::mem::replace(&mut timer_at, due) != due {
                timer.as_mut().reset(Instant::now() + Duration::from_millis(due.saturating_sub(now)));
            }
            tokio::select! {
                moved = poll_fn(|task| sockets.poll(task, link, now)) => {
                    moved?;
                    if link.is_peer_busy() {
                        sleep(BATCH_DELAY).await;
                    }
                }
                page = &mut reading => {
                    // The page may contain messages that were published after a change.
                    if !self.is_current() {
                        return Ok(());
                    }
                    link.handle_page(self.now(), page?);
                }
                _ = queued.changed() => link.handle_queued(),
                () = &mut timer => timer_at = 0,
                () = &mut changed => return Ok(()),
            }
        }
    }

    async fn read(&self, request: PageRequest) -> Result<Page, String> {
        let group = self.context.group.clone();
        let subscription = Arc::clone(self.subscription);
        let turn = self.shared.reads.acquire().await;
        let page = run_blocking(move || Ok(request.read(&group.reader()?, &subscription)?)).await;
        drop(turn);
        let page = page.map_err(|error| format!("cannot read the queue: {error}"))?;
        if !page.messages.is_empty() {
            // Fences do not wait for replicas, so this one may lack a change that preceded the messages.
            let barrier = self.context.cluster.state.group.read_barrier().await;
            barrier.map_err(|error| format!("cannot confirm the bridge's configuration: {error}"))?;
        }
        Ok(page)
    }

    fn is_current(&self) -> bool {
        Configured::read(self.context, &self.configured.bridge)
            .is_ok_and(|read| read.as_ref() == Some(&self.configured))
    }

    async fn changed(&self) {
        let mut applied = self.context.cluster.state.group.applied();
        while self.is_current() {
            sleep(POLL_INTERVAL).await;
            _ = applied.changed().await;
        }
    }

    fn now(&self) -> u64 {
        self.context.cluster.state.clock.now().0
    }

    fn report(&self, report: Option<Report>, reported: &mut Reported) {
        let (Some((progress, refusals)), bridge) = (report, &self.configured.bridge) else { return };
        let before = std::mem::replace(&mut reported.totals, totals(&progress));
        self.context
            .cluster
            .state
            .counts
            .bridges
            .add(std::array::from_fn(|at| reported.totals[at] - before[at]));
        if progress.last_error != reported.error
            && reported.logged.is_none_or(|logged| logged.elapsed() >= LOG_INTERVAL)
            && let Some((_, error)) = &progress.last_error
        {
            reported.logged = Some(Instant::now());
            let Bridge { tenant, name, .. } = bridge;
            warn!(%tenant, bridge = %name, ?error, "a bridge has a problem; see `revoqctl bridge show`");
        }
        reported.error.clone_from(&progress.last_error);
        self.shared.report(subscription_id(bridge), (progress, refusals));
    }
}

fn totals(progress: &WebhookProgress) -> [u64; 4] {
    let inbound = progress.bridge.as_ref().map_or((0, 0), |bridge| (bridge.received, bridge.inbound_skipped));
    [progress.delivered, progress.skipped, inbound.0, inbound.1]
}
