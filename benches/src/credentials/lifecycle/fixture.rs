//! An external CA with its certificates, and a cluster that trusts it.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::Parser as _;
use rcgen::{KeyPair, SerialNumber};
use revoq_credentials::Fingerprint;
use revoq_credentials::pem;
use serde_json::Value;
use tempfile::TempDir;
use tonic::transport::Channel;

use super::CommonArguments;
use super::suspensions::SuspensionLoad;
use crate::client::tls::{ClientCertificate, ExternalCa, external_ca, named};
use crate::observers::{ClientFleetJob, ClientFleetReport, FleetProcess};
use crate::report::Figures;
use crate::servers::{ClusterSize, ReleaseCluster, Transport, broker_binary};
use crate::system::clock::within;
use crate::system::usage::{UsageMeter, peak_memory};

const MIB: f64 = 1024.0 * 1024.0;
const CLOSE_TIMEOUT: Duration = Duration::from_secs(60);

/// A P-256 CA, and the files `ca.pem`, `fleet.pem` and `fleet.csv`, which all runs share.
pub(super) struct ExternalFleet {
    pub(super) issuer: ExternalCa,
    /// The certificate with the highest number.
    last: ClientCertificate,
    directory: TempDir,
}

/// The serial number of certificate `number`: 16 bytes that look random, as those of real CAs do.
pub(super) fn serial(number: usize) -> SerialNumber {
    let mut bytes = Fingerprint::of(&number.to_be_bytes()).0;
    bytes[0] = (bytes[0] & 0x3f) | 0x40;
    SerialNumber::from_slice(&bytes[..16])
}

impl ExternalFleet {
    pub(super) fn generate(certificates: usize) -> Result<ExternalFleet> {
        let directory = TempDir::new()?;
        let issuer = external_ca("plant", None)?;
        std::fs::write(directory.path().join("ca.pem"), issuer.pem())?;
        let mut bundle = String::new();
        let mut list = "fingerprint\n".to_owned();
        let mut last = None;
        for number in 0..certificates {
            let mut params = named(&format!("meter-{number}"));
            let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
            params.serial_number = Some(serial(number));
            let der = params.signed_by(&key, &issuer)?.der().to_vec();
            bundle += &pem::encode(pem::CERTIFICATE, &der);
            list += &format!("{}\n", Fingerprint::of(&der));
            last = Some(ClientCertificate { chain: vec![der], key: key.serialize_der() });
        }
        std::fs::write(directory.path().join("fleet.pem"), bundle)?;
        std::fs::write(directory.path().join("fleet.csv"), list)?;
        Ok(ExternalFleet { issuer, last: last.context("--certificates must be at least 1")?, directory })
    }
}

/// The cluster of one run.
pub(super) struct LifecycleCluster<'a> {
    pub(super) cluster: ReleaseCluster,
    pub(super) channel: Channel,
    suspensions: SuspensionLoad,
    fleet: &'a ExternalFleet,
}

impl<'a> LifecycleCluster<'a> {
    pub(super) async fn start(
        arguments: CommonArguments,
        binaries: Option<&Path>,
        fleet: &'a ExternalFleet,
    ) -> Result<LifecycleCluster<'a>> {
        let size = ClusterSize { replicas: arguments.replicas, nodes: arguments.brokers.get() };
        let cluster = ReleaseCluster::start(&broker_binary(binaries)?, size, None).await?;
        std::fs::write(fleet.directory.path().join("administrator.toml"), cluster.bundle.to_toml())?;
        let suspensions = SuspensionLoad::new(cluster.connect(0).await?, arguments.suspension_rate).await?;
        let channel = cluster.channel.clone();
        let started = LifecycleCluster { cluster, channel, suspensions, fleet };
        started.revoqctl("authority trust plant --certificate {}/ca.pem").await?;
        Ok(started)
    }

    /// Runs `revoqctl` in this process, and returns its output. `{}` stands for the fleet's directory.
    pub(super) async fn revoqctl(&self, line: &str) -> Result<Value> {
        let line = format!(
            "revoqctl --context {{}}/administrator.toml --tenant default --timeout 2m -o json {line}"
        );
        let words =
            line.split(' ').map(|word| word.replace("{}", &self.fleet.directory.path().to_string_lossy()));
        let cli = revoq_admin::cli::Cli::try_parse_from(words)?;
        let mut out = Vec::new();
        let mut notes = Vec::new();
        let code = Box::pin(revoq_admin::run(cli, &mut out, &mut notes)).await;
        ensure!(code == 0, "{line}: {}", String::from_utf8_lossy(&notes));
        Ok(serde_json::from_slice(&out)?)
    }

    /// Runs `work`, and returns its result with its duration and the replicas' resource usage.
    pub(super) async fn measure<T>(
        &self,
        phase: &str,
        work: impl Future<Output = Result<T>>,
    ) -> Result<(T, Figures)> {
        let replicas = self.cluster.replica_processes();
        let meter = UsageMeter::start(&replicas)?;
        let result = work.await?;
        let usage = meter.read()?;
        let mut figures = Figures::default();
        let peak = replicas.iter().try_fold(0, |most, id| peak_memory(*id).map(|peak| peak.max(most)))?;
        let written = usage.processes.iter().map(|process| process.disk_bytes).max().unwrap_or(0);
        figures.add(phase, "seconds", usage.seconds);
        figures.add(phase, "all_replicas_cpu_seconds", usage.cpu_us() / 1e6);
        figures.add(phase, "replica_peak_mib", peak as f64 / MIB);
        figures.add(phase, "replica_written_mib", written as f64 / MIB);
        Ok((result, figures))
    }

    /// Like [`LifecycleCluster::measure`], with the latency of concurrent suspensions.
    pub(super) async fn measure_with_suspensions<T>(
        &self,
        phase: &str,
        work: impl Future<Output = Result<T>>,
    ) -> Result<(T, Figures)> {
        let ((result, mut figures), latency) = self.suspensions.during(self.measure(phase, work)).await?;
        figures.add(phase, "suspensions", latency.count as f64);
        for (name, us) in [("p50", latency.p50_us), ("p99", latency.p99_us), ("max", latency.max_us)] {
            figures.add(phase, &format!("suspension_{name}_ms"), us / 1e3);
        }
        Ok((result, figures))
    }

    /// Connects the fleet's last certificate to every broker node.
    pub(super) async fn connect_last(&self) -> Result<FleetProcess> {
        let job = ClientFleetJob {
            name: "last".to_owned(),
            root: self.cluster.root.clone(),
            brokers: self.cluster.addresses(Transport::Tls),
            leaves: vec![self.fleet.last.clone(); self.cluster.nodes.len()],
            sessions: self.cluster.nodes.len(),
            flows: 0,
        };
        FleetProcess::open(&job).await
    }

    /// Waits until all those sessions are cut, and returns the time of the last cut, in nanoseconds.
    pub(super) async fn last_cut_ns(&self, mut sessions: FleetProcess) -> Result<u64> {
        let mut last = 0;
        for _ in &self.cluster.nodes {
            match within(CLOSE_TIMEOUT, "waiting for the cut", sessions.next()).await? {
                Some(ClientFleetReport::Closed { at_ns, .. }) => last = last.max(at_ns),
                other => bail!("a revoked session did not end: {other:?}"),
            }
        }
        sessions.stop().await.map(|_| last)
    }
}
