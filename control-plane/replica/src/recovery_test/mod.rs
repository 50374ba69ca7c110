//! A seeded test of recovery: real Raft replicas apply operations of every kind, archive them, and are lost.
//!
//! Whatever a restore reaches must include every confirmed revision, and have the rows and the digest that the
//! original had there. The recovered cluster then continues the run. The seed chooses operations and faults, but
//! not the timing of elections and segments.
//!
//! `REVOQ_RECOVERY_SEED` selects one seed, or a range such as `0..50`.

#[path = "../../../state/src/model/fixtures.rs"]
mod fixtures;
mod kinds;
#[expect(dead_code, reason = "the samples use only a part")]
#[path = "../../../state/src/model/pki.rs"]
mod pki;
mod replicas;
#[path = "../../../state/src/model/stability/samples.rs"]
mod samples;
mod states;
mod workload;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use revoq_api::AuthenticatedCaller;
use revoq_consensus::Store;
use revoq_credentials::Revision;
use revoq_state::recovery::{RecoveryStep, epoch};
use revoq_state::{Command, Operation, apply, query};

use crate::cluster::backup::rebuild;
use kinds::KindCoverage;
use replicas::{TestCluster, retry};
use states::{ObservedState, StateHistory};
use workload::Workload;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

#[tokio::test(flavor = "multi_thread")]
async fn operations_of_every_kind_are_restored_exactly() -> Result {
    for seed in seeds(1) {
        let missing = run(seed, Order::Scripted).await?.missing;
        assert!(missing.is_empty(), "no sample of these variants succeeds and writes rows: {missing:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn random_operations_are_restored_exactly_after_a_loss_at_any_point() -> Result {
    for seed in seeds(2) {
        run(seed, Order::Mixed).await?;
    }
    Ok(())
}

fn seeds(count: u64) -> Vec<u64> {
    match std::env::var("REVOQ_RECOVERY_SEED") {
        Ok(seeds) => {
            let number = |text: &str| text.parse::<u64>().expect("a seed is a number");
            seeds
                .split_once("..")
                .map_or_else(|| vec![number(&seeds)], |(from, to)| (number(from)..number(to)).collect())
        }
        Err(_) => (0..count).collect(),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    /// Random operations follow the script, of which no recovery loses anything. Every kind then succeeds.
    Scripted,
    /// Random operations interrupt the script, which ends at a random point.
    Mixed,
}

async fn run(seed: u64, order: Order) -> Result<KindCoverage> {
    println!("seed {seed}");
    let (cluster, initialize) = TestCluster::bootstrap().await?;
    let (history, coverage, workload) = Default::default();
    let random = StdRng::seed_from_u64(seed);
    let mut run = RecoveryRun { cluster, history, coverage, workload, random, confirmed: 0 };
    let result = Box::pin(run.perform_all(initialize, order)).await;
    run.cluster.stop().await;
    result.map(|()| run.coverage)
}

struct RecoveryRun {
    cluster: TestCluster,
    history: StateHistory,
    coverage: KindCoverage,
    workload: Workload,
    random: StdRng,
    /// The last revision that the cluster has confirmed as archived.
    confirmed: u64,
}

impl RecoveryRun {
    async fn perform_all(&mut self, initialize: Operation, order: Order) -> Result {
        self.commit(initialize).await?;
        for operation in workload::migration() {
            self.commit(operation).await?;
        }
        self.confirm().await?;
        let script = workload::script();
        let mut operations = script.clone();
        for _ in 0..script.len() {
            let first = if order == Order::Mixed { 2 } else { script.len() };
            let sample = script[self.random.random_range(0..script.len())].clone();
            operations.insert(self.random.random_range(first..=operations.len()), sample);
        }
        let scripted = if order == Order::Scripted { script.len() } else { 0 };
        operations.truncate(self.random.random_range(scripted..operations.len()));
        let [election, rotation] = [(); 2].map(|()| self.random.random_range(0..script.len()));
        for (step, operation) in operations.into_iter().enumerate() {
            // A base backup follows these, and would hide the earlier segments from later checks.
            let ends_chain = step == rotation || matches!(operation, Operation::Restore { .. });
            if (step < scripted && ends_chain) || step + 1 == scripted || self.random.random_ratio(1, 20) {
                self.confirm().await?;
                self.check_archive().await?;
            }
            if step == rotation {
                self.cluster.rotate_secret().await?;
            }
            if step == election || self.random.random_ratio(1, 80) {
                self.cluster.restart_leader().await?;
            }
            self.perform(operation).await?;
        }
        self.restore().await
    }

    /// The operations that begin an epoch are never proposed, so the real recovery takes their place.
    async fn perform(&mut self, operation: Operation) -> Result {
        match operation {
            Operation::Restore { .. } => self.restore().await?,
            Operation::Recovery(RecoveryStep::Force { .. }) => self.force_recovery().await?,
            operation => return self.commit(operation).await,
        }
        self.coverage.record(&operation);
        Ok(())
    }

    async fn observe(&mut self) -> Result<ObservedState> {
        let state = self.cluster.read().await?;
        self.history.record(state.clone());
        Ok(state)
    }

    async fn commit(&mut self, sample: Operation) -> Result {
        let before = self.observe().await?;
        let command = self.workload.command(sample, &before, &self.cluster)?;
        let dry_run = apply(&before.rows, Revision(before.revision + 1), &command)?;
        retry(async || match self.cluster.leader()?.state.group.propose(command.encode()).await {
            // An election can hide that the command was committed.
            Err(error) if self.cluster.read().await?.rows == before.rows => Err(error.into()),
            _ => Ok(()),
        })
        .await?;
        let after = self.observe().await?;
        let operation = &command.operation;
        println!("{} {} {:?}", after.revision, operation.action(), dry_run.result.as_ref().map(drop));
        // Even a command without effect marks its features as in use.
        let marks = query::features(&after.rows)?.len() - query::features(&before.rows)?.len();
        let has_effect = dry_run.writes.len() > marks || matches!(operation, Operation::UseFeature { .. });
        if dry_run.result.is_ok() && has_effect && after.rows != before.rows {
            self.coverage.record(operation);
        }
        let keys = query::sealing_keys(&after.rows)?;
        if keys != query::sealing_keys(&before.rows)? {
            self.cluster
                .update_keyrings(|held| held.retain(|id, _| !keys.is_obsolete(*id, after.revision)))?;
        }
        Ok(())
    }

    /// Waits as `--wait --archived` does, unless the cluster is closed.
    async fn confirm(&mut self) -> Result {
        let state = self.observe().await?;
        if query::restored(&state.rows)?.is_none() {
            self.cluster.wait_until_archived(state.revision).await?;
            self.confirmed = state.revision;
        }
        Ok(())
    }

    /// Rebuilds the archived state, compares it with the original, and returns its revision.
    async fn check_archive(&self) -> Result<u64> {
        let directory = tempfile::tempdir()?;
        let store = Store::open(directory.path())?;
        let rebuilt = rebuild(&self.cluster.source(), &store).await;
        let read =
            rebuilt.map(|rebuilt| (rebuilt.point, rebuilt.reader().map(|rows| ObservedState::of(&rows))));
        store.close().await;
        let (point, restored) = read?;
        println!("the archive has {point}");
        assert!(point.revision >= self.confirmed, "revision {} was confirmed", self.confirmed);
        // A base backup has no digest until its first segment is written.
        assert!(point.digest.is_some() || point.revision > self.confirmed, "the digest is missing");
        self.history.assert_contains(&restored?, point.digest.is_some());
        Ok(point.revision)
    }

    async fn restore(&mut self) -> Result {
        self.cluster.lose().await?;
        let archived = self.check_archive().await?;
        self.cluster.restore().await?;
        let epoch = epoch::current(&self.observe().await?.rows)?.ok_or("the restore began no epoch")?;
        assert_eq!(epoch.kept.0, archived);
        Ok(())
    }

    /// Recovers from a replica that must take the last change from the archive.
    async fn force_recovery(&mut self) -> Result {
        if let Some(closed) = query::restored(&self.observe().await?.rows)? {
            self.commit(Operation::NoteReplay { until: closed.replayed, is_complete: true, progress: None })
                .await?;
        }
        let survivor = self.cluster.stop_oldest().await;
        self.commit(Operation::CreateTenant { name: samples::name("missed") }).await?;
        self.confirm().await?;
        let mut expected = self.observe().await?.rows;
        self.cluster.lose().await?;
        self.check_archive().await?;
        self.cluster.force(survivor).await?;
        let recovered = self.observe().await?.rows;
        let epoch = epoch::current(&recovered)?.ok_or("the recovery began no epoch")?;
        let force = RecoveryStep::Force { kept: epoch.kept }.into();
        let command = Command::new(AuthenticatedCaller::Local.to_string(), epoch.time, force);
        expected.commit(&apply(&expected, epoch.first, &command)?.writes);
        assert!(recovered == expected, "the survivor has other rows than the lost leader");
        Ok(())
    }
}
