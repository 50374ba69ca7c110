//! Measures the fence of a root authority with a small and with a large fleet of registered certificates.
//!
//! Both fleets have the same live sessions. A root can be revoked only once, so each cluster first suspends
//! and reactivates its root once per run.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use rcgen::{Issuer, KeyPair, SerialNumber};
use revoq_credentials::{CertificateId, Revision};
use revoq_proto::v1;
use revoq_state::{NewCertificate, Operation, Registration};
use serde::Serialize;

use super::RevokeArguments;
use super::fixture::{RevokeFixture, authority};
use crate::client::tls::{ClientCertificate, named};
use crate::credentials::successors::describe_certificate;
use crate::observers::{ClientFleetJob, ClientFleetReport, FleetProcess};
use crate::report::row;
use crate::report::statistics::MedianAndRange;
use crate::servers::admin;

/// Registrations in flight: enough that several registrations share one commit.
const IN_FLIGHT: usize = 256;
const CLOSE_TIMEOUT: Duration = Duration::from_secs(20);

/// The results for one cluster.
#[derive(Serialize)]
pub(crate) struct RootFenceRun {
    registered: usize,
    /// From the call until the fence is complete.
    suspensions_us: Vec<f64>,
    revocation_us: f64,
}

/// Measures `--certificates` registered certificates, then `--registered`.
pub(crate) async fn run(arguments: &RevokeArguments) -> Result<Vec<RootFenceRun>> {
    ensure!(
        arguments.registered >= arguments.certificates,
        "--registered must not be less than --certificates"
    );
    Ok(vec![
        measure(arguments, arguments.certificates).await?,
        measure(arguments, arguments.registered).await?,
    ])
}

async fn measure(arguments: &RevokeArguments, registered: usize) -> Result<RootFenceRun> {
    let fixture = RevokeFixture::start(arguments).await?;
    let issuer = admin::trust_hierarchy(&fixture.channel).await?;
    let leaves = register(&fixture, &issuer, registered, arguments.certificates).await?;
    let name = "root".to_owned();
    let root = fixture.root.clone();
    let brokers = fixture.brokers();
    let job = ClientFleetJob { name, root, brokers, leaves, sessions: arguments.sessions, flows: 0 };
    let mut suspensions_us = Vec::new();
    for _ in 0..arguments.runs {
        suspensions_us.push(cut(&fixture, &job, v1::Transition::Suspend, registered).await?);
        admin::fenced(&fixture.channel, v1::Transition::Reactivate, authority("root")).await?;
    }
    let revocation_us = cut(&fixture, &job, v1::Transition::Revoke, registered).await?;
    fixture.shutdown().await;
    Ok(RootFenceRun { registered, suspensions_us, revocation_us })
}

/// Commits the commands that `certificate register` would, one per device. Returns `used` evenly spaced
/// certificates. The certificates share one key, which saves time and does not affect the measurement.
async fn register(
    fixture: &RevokeFixture,
    issuer: &Issuer<'_, KeyPair>,
    count: usize,
    used: usize,
) -> Result<Vec<ClientCertificate>> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let leader = fixture.cluster.replica(fixture.leader)?;
    let add = async |number: usize| {
        let mut params = named(&format!("device-{number}"));
        params.serial_number = Some(SerialNumber::from(number as u64 + 1));
        let der = params.signed_by(&key, issuer)?.der().to_vec();
        leader
            .commit(Operation::AddCertificate { certificate: Box::new(certificate(number, der.clone())?) })
            .await?;
        let is_used = number.is_multiple_of(count / used.max(1));
        anyhow::Ok(is_used.then(|| ClientCertificate { chain: vec![der], key: key.serialize_der() }))
    };
    let added = stream::iter(0..count).map(add).buffer_unordered(IN_FLIGHT);
    let mut leaves: Vec<ClientCertificate> =
        added.try_filter_map(async |leaf| Ok(leaf)).try_collect().await?;
    leaves.truncate(used);
    Ok(leaves)
}

fn certificate(number: usize, der: Vec<u8>) -> Result<NewCertificate> {
    let id = CertificateId((number as u128).to_be_bytes());
    Ok(NewCertificate {
        registration: Some(Registration {
            authorities: vec!["root".parse()?],
            // No CA is added later.
            hierarchy_revision: Some(Revision(u64::MAX)),
            ..Registration::default()
        }),
        ..describe_certificate(id, &format!("device-{number}"), "intermediate", der)?
    })
}

/// Connects the sessions, denies the root, and checks that every session ends. Returns the time until the
/// fence, in microseconds.
async fn cut(
    fixture: &RevokeFixture,
    job: &ClientFleetJob,
    transition: v1::Transition,
    registered: usize,
) -> Result<f64> {
    let mut fleet = FleetProcess::open(job).await?;
    // Wait until the broker nodes have reported each certificate's first use, which is not being measured.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let called = Instant::now();
    let credentials = admin::fenced(&fixture.channel, transition, authority("root")).await?;
    let fence_us = called.elapsed().as_secs_f64() * 1e6;
    ensure!(
        credentials == registered as u64,
        "only {credentials} of {registered} certificates are below the root"
    );
    for closed in 0..job.sessions {
        match tokio::time::timeout(CLOSE_TIMEOUT, fleet.next()).await {
            Ok(Ok(Some(ClientFleetReport::Closed { .. }))) => {}
            other => bail!("only {closed} of {} sessions ended: {other:?}", job.sessions),
        }
    }
    fleet.stop().await?;
    Ok(fence_us)
}

pub(crate) fn print(runs: &[RootFenceRun]) {
    println!("microseconds from the call until the fence; medians of the runs [lowest – highest]");
    for run in runs {
        row(&format!("suspend the root of {} certificates", run.registered), &run.suspensions_us, |us| *us);
        row(&format!("revoke the root of {} certificates, once", run.registered), &[run], |run| {
            run.revocation_us
        });
    }
    if let [small, large] = runs {
        let median = |run: &RootFenceRun| MedianAndRange::of(run.suspensions_us.iter().copied()).median;
        let suspend = median(large) / median(small);
        let revoke = large.revocation_us / small.revocation_us;
        println!("large fleet / small fleet: suspend {suspend:.2}, revoke {revoke:.2}");
    }
}
