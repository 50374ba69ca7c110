//! Kills the leader with SIGKILL during a series of suspensions.
//!
//! Acknowledged changes must survive, interrupted calls must be reported as unknown, and rejected changes
//! must have no effect.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use rand::RngExt as _;
use revoq_proto::client::is_unsent;
use revoq_proto::v1::certificates_client::CertificatesClient;
use revoq_proto::v1::{FenceState, ListCertificatesRequest, State, Transition};
use revoq_tests::access::{self, AUTHORITY, TENANT, change_state};
use revoq_tests::{DeviceWithCertificate, FleetConfig, ProcessFleet, until};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::{Code, Status};

use crate::support::{fence, format_spread, rounds};
use crate::watchers::CredentialWatchers;

/// The number of concurrent administrators.
const WORKERS: usize = 4;
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The outcome of one suspension, as reported to the administrator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReportedOutcome {
    /// The change was committed.
    Done,
    /// The change had no effect.
    Refused,
    /// The change may have been committed.
    Unknown,
}

struct SuspensionAttempt {
    device: DeviceWithCertificate,
    outcome: ReportedOutcome,
    sent: Instant,
    answered: Instant,
}

/// The devices of one round, and the workers' progress through them.
struct SuspensionRound {
    devices: Vec<DeviceWithCertificate>,
    next: AtomicUsize,
    answered: AtomicUsize,
}

impl SuspensionRound {
    fn take(&self) -> Option<DeviceWithCertificate> {
        self.devices.get(self.next.fetch_add(1, Ordering::SeqCst)).cloned()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_changes_survive_a_leader_crash() -> Result<()> {
    let kills = rounds(2, 10);
    let suspensions = rounds(67, 1_000);
    let config = FleetConfig { brokers: 1, settings: Vec::new(), ..FleetConfig::default() };
    let fleet = Arc::new(ProcessFleet::start(config).await?);
    let mut first_commits = Vec::new();
    let mut counts = [0; 3];
    for round in 0..kills {
        let devices = issue(&fleet, round, suspensions).await?;
        let watchers = CredentialWatchers::start(&fleet).await?;
        let (attempts, [killed, gone]) = suspend_and_kill(&fleet, devices).await?;
        let fresh = attempts.iter().filter(|it| it.outcome == ReportedOutcome::Done && it.sent > gone);
        let first = fresh.map(|attempt| attempt.answered - killed).min();
        first_commits.extend(first);
        for attempt in &attempts {
            counts[attempt.outcome as usize] += 1;
        }
        fleet.wait_ready().await?;
        let last = fleet.set("cut_deadline", &format!("{}ms", 1_000 + round)).await?.revision;
        let (events, broken) = watchers.finish(&fleet, last).await?;
        fleet.wait_for_agreement(RECOVERY_TIMEOUT).await?;
        check_reads(&fleet, &attempts).await?;
        check_connections(&fleet, &attempts).await?;
        eprintln!("round {round}: {events} events, {broken} watch streams broken, digests agree");
    }
    let [done, refused, unknown] = counts;
    eprintln!("{done} suspensions done, {refused} refused, {unknown} unknown");
    eprintln!("from the kill to the first commit: {}", format_spread(&first_commits));
    Ok(())
}

/// Issues certificates in concurrent batches.
async fn issue(fleet: &Arc<ProcessFleet>, round: usize, count: usize) -> Result<Vec<DeviceWithCertificate>> {
    let mut devices = Vec::with_capacity(count);
    for first in (0..count).step_by(WORKERS * 4) {
        let mut issuing = JoinSet::new();
        for n in first..count.min(first + WORKERS * 4) {
            let fleet = Arc::clone(fleet);
            issuing.spawn(async move { fleet.issue(&format!("device-{round}-{n}")).await });
        }
        while let Some(issued) = issuing.join_next().await {
            devices.push(issued??);
        }
    }
    Ok(devices)
}

/// Suspends all devices through all replicas and `revoqctl`. Kills the leader meanwhile, and restarts it
/// afterwards.
///
/// Returns the attempts, and the times just before and after the kill.
async fn suspend_and_kill(
    fleet: &Arc<ProcessFleet>,
    devices: Vec<DeviceWithCertificate>,
) -> Result<(Vec<SuspensionAttempt>, [Instant; 2])> {
    let kill_at = rand::rng().random_range(devices.len() / 5..devices.len() / 2);
    let round =
        Arc::new(SuspensionRound { devices, next: AtomicUsize::new(0), answered: AtomicUsize::new(0) });
    let leader = fleet.leader().await?;
    let mut workers = JoinSet::new();
    for n in 0..WORKERS {
        workers.spawn(suspend_by_grpc(Arc::clone(fleet), Arc::clone(&round), n));
    }
    workers.spawn(suspend_by_revoqctl(Arc::clone(fleet), Arc::clone(&round)));
    until("enough requests have completed", RECOVERY_TIMEOUT, || async {
        Ok((round.answered.load(Ordering::SeqCst) >= kill_at).then_some(()))
    })
    .await?;
    let killed = Instant::now();
    fleet.replica_process(leader).kill().await?;
    let gone = Instant::now();
    let mut attempts = Vec::new();
    while let Some(worked) = workers.join_next().await {
        attempts.extend(worked??);
    }
    // The workers may have run out of devices before the election ended.
    let survivor = fleet.channel((leader + 1) % fleet.replicas())?;
    until("the other replicas commit", RECOVERY_TIMEOUT, || async {
        let name = format!("probe-{:08x}", rand::random::<u32>());
        Ok(access::issue(survivor.clone(), TENANT, AUTHORITY, &name).await.ok())
    })
    .await?;
    fleet.start_replica(leader).await?;
    Ok((attempts, [killed, gone]))
}

/// Runs one administrator, which sends its requests to the replicas in turn.
async fn suspend_by_grpc(
    fleet: Arc<ProcessFleet>,
    round: Arc<SuspensionRound>,
    worker: usize,
) -> Result<Vec<SuspensionAttempt>> {
    let channels = (0..fleet.replicas()).map(|n| fleet.channel(n)).collect::<Result<Vec<_>>>()?;
    let mut attempts = Vec::new();
    let mut at = worker;
    while let Some(device) = round.take() {
        at += 1;
        let channel = channels[at % channels.len()].clone();
        let sent = Instant::now();
        let answer = change_state(channel, Transition::Suspend, device.selector(), false).await;
        let answered = Instant::now();
        let outcome = classify(answer.map(|_| ()))?;
        attempts.push(SuspensionAttempt { device, outcome, sent, answered });
        round.answered.fetch_add(1, Ordering::SeqCst);
        if outcome != ReportedOutcome::Done {
            // Back off, or all devices would be used up before a new leader is elected.
            sleep(Duration::from_millis(200)).await;
        }
    }
    Ok(attempts)
}

/// Classifies a replica's response or a transport error.
fn classify(answer: Result<(), Status>) -> Result<ReportedOutcome> {
    let Err(status) = answer else { return Ok(ReportedOutcome::Done) };
    if is_unsent(&status) {
        return Ok(ReportedOutcome::Refused);
    }
    let is_transport = std::error::Error::source(&status).is_some();
    // The outcome is unknown only if the replica reports that, or if the connection broke.
    ensure!(is_transport || status.code() == Code::Unknown, "neither done, refused nor unknown: {status:?}");
    ensure!(is_transport || status.message().contains("read before you try again"), "{status:?}");
    eprintln!(
        "unknown, {}: {:?}: {}",
        if is_transport { "by the transport" } else { "by a replica" },
        status.code(),
        status.message()
    );
    Ok(ReportedOutcome::Unknown)
}

/// Like [`suspend_by_grpc`], but runs `revoqctl` and classifies its exit code.
async fn suspend_by_revoqctl(
    fleet: Arc<ProcessFleet>,
    round: Arc<SuspensionRound>,
) -> Result<Vec<SuspensionAttempt>> {
    let mut attempts = Vec::new();
    while let Some(device) = round.take() {
        let sent = Instant::now();
        let done = fleet.revoqctl(&["certificate", "suspend", &device.certificate.id, "--no-wait"]).await?;
        let outcome = match done.code {
            0 => ReportedOutcome::Done,
            6 => ReportedOutcome::Refused,
            8 => ReportedOutcome::Unknown,
            code => bail!("exit code {code}: {done:?}"),
        };
        attempts.push(SuspensionAttempt { device, outcome, sent, answered: Instant::now() });
        round.answered.fetch_add(1, Ordering::SeqCst);
    }
    Ok(attempts)
}

/// Checks that the state on every replica matches the reported outcomes.
async fn check_reads(fleet: &ProcessFleet, attempts: &[SuspensionAttempt]) -> Result<()> {
    for n in 0..fleet.replicas() {
        let suspended = suspended(fleet, n).await?;
        for SuspensionAttempt { device, outcome: told, .. } in attempts {
            let is_suspended = suspended.contains(&device.certificate.fingerprint[..]);
            let fits = match told {
                ReportedOutcome::Done => is_suspended,
                ReportedOutcome::Refused => !is_suspended,
                ReportedOutcome::Unknown => true,
            };
            ensure!(fits, "{}: {told:?}, but replica {} has suspended={is_suspended}", device.name, n + 1);
        }
    }
    Ok(())
}

/// The fingerprints of all suspended certificates, as replica `n` reads them.
async fn suspended(fleet: &ProcessFleet, n: usize) -> Result<BTreeSet<Vec<u8>>> {
    let mut client = CertificatesClient::new(fleet.channel(n)?);
    let mut found = BTreeSet::new();
    let mut page_token = String::new();
    loop {
        let request = ListCertificatesRequest {
            tenant: TENANT.into(),
            state: State::Suspended.into(),
            page_size: 1_000,
            page_token,
            ..Default::default()
        };
        let page = client.list(request).await?.into_inner();
        found.extend(page.certificates.iter().map(|certificate| certificate.fingerprint.to_vec()));
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(found);
        }
    }
}

/// Checks that the broker accepts or rejects each device according to the reported outcome.
async fn check_connections(fleet: &ProcessFleet, attempts: &[SuspensionAttempt]) -> Result<()> {
    // Once this device's fence is confirmed, the broker is up to date.
    let witness = fleet.issue(&format!("witness-{:08x}", rand::rng().random::<u32>())).await?;
    let leader = fleet.leader().await?;
    fence(fleet, leader, Transition::Suspend, &witness).await?.expect(0, FenceState::Confirmed)?;
    for SuspensionAttempt { device, outcome: told, .. } in attempts {
        let is_accepted = fleet.try_connect(0, device, &device.name).await?.is_ok();
        let fits = match told {
            ReportedOutcome::Done => !is_accepted,
            ReportedOutcome::Refused => is_accepted,
            ReportedOutcome::Unknown => true,
        };
        ensure!(fits, "{}: outcome {told:?}, but accepted = {is_accepted}", device.name);
    }
    Ok(())
}
