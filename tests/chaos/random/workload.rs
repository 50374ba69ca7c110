//! The cluster and credentials that the workers share.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::Result;
use parking_lot::Mutex;
use rand::RngExt as _;
use rand::rngs::SmallRng;
use revoq_tests::access::{self, AUTHORITY, TENANT};
use revoq_tests::history::{CredentialState, HistoryRecorder, StalenessBounds};
use revoq_tests::{DeviceWithCertificate, FleetConfig, ProcessFleet};
use rustls::ClientConfig;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::nemesis::{GRACE, LEASE};

pub(super) const REPLICAS: usize = 3;
pub(super) const BROKERS: usize = 3;
/// The number of credentials in use at a time. Revoked and deleted ones are replaced.
const SLOTS: usize = 48;
/// The first few slots are picked more often, so that administrators contend for them.
const HOT_SLOTS: usize = 6;
/// The maximum number of attempts to pick a credential that matches a predicate.
const PICKS_MAX: usize = 10;
/// Tolerance for clocks that are read with millisecond resolution.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(5);
/// The timeout for issuing a certificate through one replica.
const ISSUE_TIMEOUT: Duration = Duration::from_secs(5);

/// A certificate and its number in the history.
pub(super) struct WorkloadCredential {
    pub(super) number: u32,
    pub(super) device: DeviceWithCertificate,
    /// Shared by all of the credential's connections, which therefore also share session tickets.
    pub(super) tls: Arc<ClientConfig>,
    /// The state that an administrator last saw. It is only a hint, used to make most changes legal.
    pub(super) seen: Mutex<CredentialState>,
    /// The number of sessions that the devices consider open.
    pub(super) sessions: AtomicU32,
    /// Notified when a fence should have cut the sessions, so that the devices test the fence immediately.
    pub(super) fenced: Notify,
}

impl WorkloadCredential {
    fn new(number: u32, device: DeviceWithCertificate, tls: Arc<ClientConfig>) -> WorkloadCredential {
        let seen = Mutex::new(CredentialState::Inactive);
        let sessions = AtomicU32::new(0);
        let fenced = Notify::new();
        WorkloadCredential { number, device, tls, seen, sessions, fenced }
    }

    /// Whether the last known state allows connections.
    pub(super) fn is_allowed(&self) -> bool {
        !self.seen.lock().is_denied()
    }

    /// Whether the credential has a session on any broker.
    pub(super) fn is_connected(&self) -> bool {
        self.sessions.load(Ordering::Relaxed) > 0
    }
}

/// The state that all workers share.
pub(super) struct ChaosWorkload {
    pub(super) fleet: ProcessFleet,
    pub(super) recorder: HistoryRecorder,
    /// Cancelled when the workload ends.
    pub(super) stop: CancellationToken,
    slots: Vec<Mutex<Arc<WorkloadCredential>>>,
    next: AtomicU32,
    /// Maps certificate ids to their numbers in the history.
    numbers: Mutex<HashMap<String, u32>>,
}

impl ChaosWorkload {
    pub(super) async fn start() -> Result<ChaosWorkload> {
        // Use low limits, to exercise snapshots and log compaction too.
        let replica_environment = vec![
            ("REVOQ_CONTROL_LIMITS_SNAPSHOT_LOGS", "2000"),
            ("REVOQ_CONTROL_LIMITS_CHANGES_KEPT", "1000"),
        ];
        let fleet = ProcessFleet::start(FleetConfig {
            settings: vec![("lease", "1s"), ("stale_grace", "1s")],
            replica_environment,
            ..FleetConfig::sized(REPLICAS, BROKERS)
        })
        .await?;
        let mut workload = ChaosWorkload {
            fleet,
            recorder: HistoryRecorder::default(),
            stop: CancellationToken::new(),
            slots: Vec::new(),
            next: AtomicU32::new(0),
            numbers: Mutex::default(),
        };
        for n in 0..SLOTS {
            let credential = workload.issue(n % REPLICAS).await?;
            workload.slots.push(Mutex::new(credential));
        }
        Ok(workload)
    }

    /// The bounds that [`HistoryRule::Serve`](revoq_tests::history::HistoryRule::Serve) enforces without a
    /// fence.
    pub(super) fn bounds() -> StalenessBounds {
        let nanoseconds =
            |time: Duration| u64::try_from((time + CLOCK_TOLERANCE).as_nanos()).expect("a few seconds");
        StalenessBounds { admit: nanoseconds(LEASE), serve: nanoseconds(LEASE + GRACE) }
    }

    /// Issues a new credential through replica `n`.
    async fn issue(&self, n: usize) -> Result<Arc<WorkloadCredential>> {
        // A failed request also consumes a number, because it may still have been committed.
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let name = format!("device-{number}");
        let device = access::issue(self.fleet.channel(n)?, TENANT, AUTHORITY, &name).await?;
        self.numbers.lock().insert(device.certificate.id.clone(), number);
        let tls = self.fleet.tls(Some(&device.leaf))?;
        Ok(Arc::new(WorkloadCredential::new(number, device, tls)))
    }

    /// Picks a random credential.
    pub(super) fn pick(&self, random: &mut SmallRng) -> Arc<WorkloadCredential> {
        let among = if random.random_bool(0.3) { HOT_SLOTS } else { SLOTS };
        self.slots[random.random_range(0..among)].lock().clone()
    }

    /// Picks a random credential, preferably one that satisfies `like`.
    pub(super) fn pick_like(
        &self,
        random: &mut SmallRng,
        like: impl Fn(&WorkloadCredential) -> bool,
    ) -> Arc<WorkloadCredential> {
        let any = self.pick(random);
        let picked = (0..PICKS_MAX).map(|_| self.pick(random)).find(|credential| like(credential));
        picked.unwrap_or(any)
    }

    /// Every credential in use.
    pub(super) fn in_use(&self) -> Vec<Arc<WorkloadCredential>> {
        self.slots.iter().map(|slot| slot.lock().clone()).collect()
    }

    /// Replaces a revoked or deleted credential. If issuing fails, the next worker that picks the old
    /// credential tries again.
    pub(super) async fn replace(&self, old: &Arc<WorkloadCredential>, replica: usize) {
        let Ok(Ok(new)) = tokio::time::timeout(ISSUE_TIMEOUT, self.issue(replica)).await else { return };
        let place = self.slots.iter().find(|slot| Arc::ptr_eq(&slot.lock(), old));
        if let Some(slot) = place {
            *slot.lock() = new;
        }
    }

    /// The number of a certificate in the history, if the workload issued it.
    pub(super) fn number(&self, id: &str) -> Option<u32> {
        self.numbers.lock().get(id).copied()
    }

    /// Sleeps for `time`, or until the workload ends.
    pub(super) async fn pause(&self, time: Duration) {
        let _ = tokio::time::timeout(time, self.stop.cancelled()).await;
    }

    pub(super) fn is_running(&self) -> bool {
        !self.stop.is_cancelled()
    }
}
