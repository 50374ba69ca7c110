//! Checks a run once the cluster has recovered.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::join_all;
use revoq_proto::v1;
use revoq_tests::history::{HistorySummary, OperationHistory, RuleViolation, check, read_audit_log};
use revoq_tests::until;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::workload::{BROKERS, ChaosWorkload, REPLICAS, WorkloadCredential};

/// Time limit for brokers to accept or reject each credential according to its state.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for all replicas to reach the same revision.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval at which the leader is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of violations printed.
const SHOWN_MAX: usize = 20;

/// The statistics and violations of a run.
pub(super) struct RunReport {
    history: OperationHistory,
    violations: Vec<RuleViolation>,
    revision: u64,
    entries: String,
}

impl fmt::Display for RunReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RunReport { history, violations, revision, entries } = self;
        write!(
            f,
            "{} violations; {}; equal digests at revision {revision}; audit log: {entries}",
            violations.len(),
            HistorySummary::of(history)
        )
    }
}

impl RunReport {
    /// # Errors
    /// Fails if there are violations, and shows the records that demonstrate them.
    pub(super) fn ensure_no_violations(&self) -> Result<()> {
        let shown = self.violations.iter().take(SHOWN_MAX);
        let shown: Vec<String> = shown.map(|found| found.show(&self.history).to_string()).collect();
        ensure!(shown.is_empty(), "{} violations:\n{}", self.violations.len(), shown.join("\n"));
        Ok(())
    }
}

/// Waits until the cluster has recovered, and runs all checks.
pub(super) async fn check_run(workload: &ChaosWorkload) -> Result<RunReport> {
    workload.fleet.wait_ready().await?;
    for credential in workload.in_use() {
        wait_until_enforced(workload, &credential).await?;
    }
    let (revision, _) = workload.fleet.wait_for_agreement(AGREEMENT_TIMEOUT).await?;
    let history =
        OperationHistory { records: workload.recorder.records(), bounds: Some(ChaosWorkload::bounds()) };
    let log = read_audit_log(workload.fleet.channel(0)?, |id| workload.number(id)).await?;
    let violations = check(&history, &log);
    let verified = workload.fleet.revoqctl_ok(&["audit", "verify"]).await?;
    let entries = verified.lines().next().unwrap_or_default().to_owned();
    Ok(RunReport { history, violations, revision, entries })
}

/// Waits until every broker accepts or rejects the credential according to its state.
async fn wait_until_enforced(workload: &ChaosWorkload, credential: &WorkloadCredential) -> Result<()> {
    let id = credential.device.certificate.id.clone();
    let selector = v1::Selector { selector: Some(v1::selector::Selector::CertificateId(id)) };
    let mut client = v1::certificates_client::CertificatesClient::new(workload.fleet.channel(0)?);
    let state = client.show(selector).await?.into_inner().state();
    let allowed = matches!(state, v1::State::Inactive | v1::State::Active);
    for broker in 0..BROKERS {
        let what =
            format!("{} is treated as {} by broker {broker}", credential.device.name, state.as_str_name());
        until(&what, SETTLE_TIMEOUT, || async {
            let attempt = workload.fleet.try_connect(broker, &credential.device, "the last").await?;
            Ok((attempt.is_ok() == allowed).then_some(()))
        })
        .await?;
    }
    Ok(())
}

/// The number of leader changes that a majority of the replicas saw, and of Raft terms.
pub(super) struct LeaderChangeCounts {
    changes: u64,
    terms: f64,
}

impl fmt::Display for LeaderChangeCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "leader changes: {}, terms: {}", self.changes, self.terms)
    }
}

impl LeaderChangeCounts {
    /// Counts until the workload ends.
    pub(super) fn count(
        workload: &Arc<ChaosWorkload>,
    ) -> impl Future<Output = Result<LeaderChangeCounts>> + use<> {
        let workload = Arc::clone(workload);
        let counting: JoinHandle<Result<LeaderChangeCounts>> = tokio::spawn(async move {
            let first = term(&workload).await?;
            let mut last = None;
            let mut changes = 0;
            while workload.is_running() {
                if let Ok(Ok(leader)) = timeout(POLL_INTERVAL * 5, workload.fleet.leader()).await {
                    changes += u64::from(last.is_some_and(|last| last != leader));
                    last = Some(leader);
                }
                workload.pause(POLL_INTERVAL).await;
            }
            Ok(LeaderChangeCounts { changes, terms: term(&workload).await? - first })
        });
        async { counting.await.context("counting leaders")? }
    }
}

/// The highest Raft term among the replicas.
async fn term(workload: &ChaosWorkload) -> Result<f64> {
    let terms = (0..REPLICAS).map(|n| workload.fleet.replica_metric(n, "revoq_control_term"));
    join_all(terms).await.into_iter().flatten().reduce(f64::max).context("no replica reports its term")
}
