//! The workload of `tests/kubernetes/fences`: suspends connected devices with `--wait` while that script injects
//! faults, and checks the history.
//!
//! The only argument is a directory, in which the script writes these files:
//!
//! | File | Content |
//! |---|---|
//! | `administrator.toml` | An administrator |
//! | `control-plane` | The address of the replicas' Service |
//! | `brokers` | The addresses of the broker nodes |
//! | `recovered` | Exists between a recovery and the next fault, and names the last fault |
//! | `stop` | Ends the workload |

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures_util::future::join_all;
use revoq_mqtt::Version;
use revoq_tests::history::responses::{classify, comment};
use revoq_tests::history::{
    HistoryRecorder, HistorySummary, OperationHistory, OperationOutcome, OperationRequest, StateChange,
    check, read_audit_log,
};
use revoq_tests::{ClusterAccess, DeviceWithCertificate, MqttTestClient};
use tokio::time::{sleep, timeout};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(100);
/// The target for a `--wait` on a cluster that has recovered.
const WAIT_MAX: Duration = Duration::from_secs(1);

struct Workload {
    directory: PathBuf,
    cluster: ClusterAccess,
    recorder: HistoryRecorder,
}

impl Workload {
    fn read(&self, file: &str) -> Option<String> {
        std::fs::read_to_string(self.directory.join(file)).ok()
    }

    /// Connects to every broker node, each as its own process of the history.
    async fn connect(
        &self,
        credential: u32,
        device: &DeviceWithCertificate,
    ) -> Result<Vec<(u16, MqttTestClient)>> {
        let tls = self.cluster.tls(Some(&device.leaf))?;
        let brokers = self.read("brokers").unwrap_or_default();
        let addresses = brokers.split_whitespace().filter_map(|address| address.parse::<SocketAddr>().ok());
        let attempts = (0..).zip(addresses).map(async |(broker, address): (u16, _)| {
            let operation =
                self.recorder.invoke(u32::from(broker) + 1, credential, OperationRequest::Connect { broker });
            let client_id = format!("device-{credential}-{broker}");
            let attempt = MqttTestClient::connect(address, tls.clone(), Version::V5, &client_id);
            let client = timeout(RESPONSE_TIMEOUT, attempt).await.ok()?.ok()?.ok();
            self.respond(operation, client.is_some());
            Some((broker, client?))
        });
        Ok(join_all(attempts).await.into_iter().flatten().collect())
    }

    fn respond(&self, operation: usize, is_served: bool) {
        self.recorder
            .respond(operation, if is_served { OperationOutcome::Served } else { OperationOutcome::Denied });
    }

    /// Suspends a connected device, and then tests its sessions and new connections. Returns the duration of the
    /// command, if the cluster had recovered throughout.
    async fn suspend(&self, credential: u32, device: &DeviceWithCertificate) -> Result<Option<Duration>> {
        let sessions = self.connect(credential, device).await?;
        let recovered = self.read("recovered");
        let start = Instant::now();
        let operation =
            self.recorder.invoke(0, credential, OperationRequest::StateChange(StateChange::Suspend));
        let id = &device.certificate.id;
        let comment = comment(operation);
        let arguments = ["certificate", "suspend", "--id", id, "--comment", &comment, "--output", "json"];
        let done =
            self.cluster.revoqctl(&[&arguments[..], &["--wait", "--wait-timeout", "40s"]].concat()).await?;
        let took = (recovered.is_some() && recovered == self.read("recovered")).then(|| start.elapsed());
        ensure!(took.is_none() || done.code == 0, "{done:?}");
        let (outcome, fenced) = classify(&done);
        self.recorder.respond(operation, outcome);
        if let OperationOutcome::Done { revision } = outcome {
            self.recorder
                .respond(self.recorder.invoke(0, credential, OperationRequest::Fence { revision }), fenced);
        }
        let pings = sessions.into_iter().map(async |(broker, mut client)| {
            let operation =
                self.recorder.invoke(u32::from(broker) + 1, credential, OperationRequest::Ping { broker });
            if let Ok(answered) = timeout(RESPONSE_TIMEOUT, client.ping()).await {
                self.respond(operation, answered.is_ok());
            }
        });
        join_all(pings).await;
        self.connect(credential, device).await?;
        Ok(took)
    }
}

#[tokio::main(worker_threads = 2)]
async fn main() -> Result<()> {
    let directory = PathBuf::from(std::env::args_os().nth(1).context("usage: fence-workload DIRECTORY")?);
    let service = std::fs::read_to_string(directory.join("control-plane"))?.trim().parse()?;
    let cluster =
        ClusterAccess::new(directory.join("administrator.toml"), vec![service], Vec::new(), &directory)?;
    cluster.create_authority("factory").await?;
    let workload = Workload { directory, cluster, recorder: HistoryRecorder::default() };
    let mut credentials = BTreeMap::new();
    let mut waits = Vec::new();
    for credential in (0..).take_while(|_| workload.read("stop").is_none()) {
        if let Ok(device) = workload.cluster.issue(&format!("device-{credential}")).await {
            credentials.insert(device.certificate.id.clone(), credential);
            waits.extend(workload.suspend(credential, &device).await?);
        }
        sleep(PAUSE).await;
    }
    let history = OperationHistory { records: workload.recorder.records(), bounds: None };
    let log = read_audit_log(workload.cluster.channel(0)?, |id| credentials.get(id).copied()).await?;
    let violations: Vec<_> =
        check(&history, &log).iter().map(|found| found.show(&history).to_string()).collect();
    println!("{} violations; {}", violations.len(), HistorySummary::of(&history));
    ensure!(violations.is_empty(), "{}", violations.join("\n"));
    ensure!(
        history.records.iter().any(|record| record.outcome == OperationOutcome::Served),
        "no device connected"
    );
    waits.sort_unstable();
    let longest = *waits.last().context("no command ran after a recovery")?;
    let count = waits.len();
    let shortest = waits[0];
    let median = waits[waits.len() / 2];
    println!("--wait after recovery: {count} commands, median {median:?} ({shortest:?} to {longest:?})");
    ensure!(longest <= WAIT_MAX, "the target is {WAIT_MAX:?}");
    Ok(())
}
