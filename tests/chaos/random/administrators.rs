//! Simulated administrators, which change states through any replica, wait for fences and read states.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures_util::future::join_all;
use rand::RngExt as _;
use rand::rngs::SmallRng;
use revoq_proto::client::is_unsent;
use revoq_proto::v1;
use revoq_proto::v1::certificates_client::CertificatesClient;
use revoq_proto::v1::credentials_client::CredentialsClient;
use revoq_tests::access::TENANT;
use revoq_tests::history::responses::{broker, comment, state_in_error};
use revoq_tests::history::{BrokerSet, CredentialState, OperationOutcome, OperationRequest, StateChange};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::devices::connect;
use super::workload::{BROKERS, ChaosWorkload, REPLICAS, WorkloadCredential};

/// The timeout for one request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);
/// The timeout for a fence: longer than the lease, the grace period and an election together.
const FENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between two operations, in milliseconds.
const THINK_TIME_MS: std::ops::Range<u64> = 5..80;
/// The pause after a request that had no effect, such as during an election, in milliseconds.
const RETRY_DELAY_MS: std::ops::Range<u64> = 20..200;

/// A client of the control plane that runs one operation at a time.
pub(super) struct AdministratorWorker {
    pub(super) workload: Arc<ChaosWorkload>,
    pub(super) process: u32,
    pub(super) random: SmallRng,
    /// One channel per replica.
    channels: Vec<Channel>,
}

impl AdministratorWorker {
    pub(super) fn new(
        workload: &Arc<ChaosWorkload>,
        process: u32,
        random: SmallRng,
    ) -> Result<AdministratorWorker> {
        let channels = (0..REPLICAS).map(|n| workload.fleet.channel(n)).collect::<Result<_>>()?;
        Ok(AdministratorWorker { workload: Arc::clone(workload), process, random, channels })
    }

    fn channel(&mut self) -> Channel {
        self.channels[self.random.random_range(0..REPLICAS)].clone()
    }

    /// Changes random credentials until the workload ends.
    pub(super) async fn change_states(mut self) {
        while self.workload.is_running() {
            let credential = self.workload.pick(&mut self.random);
            let change = choose(&credential, &mut self.random);
            let outcome = self.change(&credential, change).await;
            self.finish_operation(&credential, outcome).await;
        }
    }

    /// Changes credentials that have sessions, and waits for each fence, until the workload ends.
    pub(super) async fn change_and_fence(mut self) {
        while self.workload.is_running() {
            let credential = self.workload.pick_like(&mut self.random, WorkloadCredential::is_connected);
            let change = choose(&credential, &mut self.random);
            let outcome = self.change(&credential, change).await;
            if let OperationOutcome::Done { revision } = outcome {
                let fenced = self.fence(&credential, revision).await;
                if fenced && change != StateChange::Reactivate {
                    self.probe(&credential).await;
                }
            }
            self.finish_operation(&credential, outcome).await;
        }
    }

    /// Tests a completed fence, on the credential's existing sessions and with a new connection to every
    /// broker.
    async fn probe(&self, credential: &WorkloadCredential) {
        credential.fenced.notify_waiters();
        join_all((0..BROKERS).map(|broker| connect(&self.workload, self.process, credential, broker))).await;
    }

    /// Reads random credentials until the workload ends.
    pub(super) async fn read_states(mut self) {
        while self.workload.is_running() {
            let credential = self.workload.pick(&mut self.random);
            let outcome = self.read(&credential).await;
            self.finish_operation(&credential, outcome).await;
        }
    }

    async fn finish_operation(&mut self, credential: &Arc<WorkloadCredential>, outcome: OperationOutcome) {
        let state = match outcome {
            OperationOutcome::Refused { state } | OperationOutcome::Seen { state, .. } => Some(state),
            _ => None,
        };
        if let Some(state) = state {
            *credential.seen.lock() = state;
        }
        if matches!(*credential.seen.lock(), CredentialState::Revoked | CredentialState::Gone) {
            let replica = self.random.random_range(0..REPLICAS);
            self.workload.replace(credential, replica).await;
        }
        let pause = if outcome == OperationOutcome::NotDone { RETRY_DELAY_MS } else { THINK_TIME_MS };
        self.workload.pause(Duration::from_millis(self.random.random_range(pause))).await;
    }

    async fn change(&mut self, credential: &WorkloadCredential, change: StateChange) -> OperationOutcome {
        let mut client = CredentialsClient::new(self.channel());
        let number = self.workload.recorder.invoke(
            self.process,
            credential.number,
            OperationRequest::StateChange(change),
        );
        let request = v1::TransitionRequest {
            transition: transition(change).into(),
            selector: Some(selector(credential)),
            comment: comment(number),
            ..Default::default()
        };
        let outcome =
            match timeout(RESPONSE_TIMEOUT, client.transition(revoq_proto::without_wait(request))).await {
                Ok(Ok(response)) => OperationOutcome::Done { revision: response.into_inner().revision },
                Ok(Err(status)) => classify_error(&status),
                Err(_) => OperationOutcome::Unknown,
            };
        self.workload.recorder.respond(number, outcome);
        if matches!(outcome, OperationOutcome::Done { .. }) {
            *credential.seen.lock() = after(change);
        }
        outcome
    }

    /// Waits for the fence, and returns whether it completed.
    async fn fence(&mut self, credential: &WorkloadCredential, revision: u64) -> bool {
        let client = CredentialsClient::new(self.channel());
        let number = self.workload.recorder.invoke(
            self.process,
            credential.number,
            OperationRequest::Fence { revision },
        );
        let outcome = timeout(FENCE_TIMEOUT, follow(client, revision)).await.ok().flatten();
        self.workload.recorder.respond(number, outcome.unwrap_or(OperationOutcome::Unknown));
        outcome.is_some()
    }

    async fn read(&mut self, credential: &WorkloadCredential) -> OperationOutcome {
        let client = CertificatesClient::new(self.channel());
        let number = self.workload.recorder.invoke(self.process, credential.number, OperationRequest::Read);
        let by_list = self.random.random_bool(0.6);
        let read =
            async { if by_list { list(client, credential).await } else { show(client, credential).await } };
        let outcome = match timeout(RESPONSE_TIMEOUT, read).await {
            Ok(Ok(seen)) => seen,
            Ok(Err(_)) => OperationOutcome::NotDone,
            Err(_) => OperationOutcome::Unknown,
        };
        self.workload.recorder.respond(number, outcome);
        outcome
    }
}

/// Picks a change: usually one that the last known state allows, and rarely a permanent one.
pub(super) fn choose(credential: &WorkloadCredential, random: &mut SmallRng) -> StateChange {
    let fits = match *credential.seen.lock() {
        CredentialState::Suspended => StateChange::Reactivate,
        _ => StateChange::Suspend,
    };
    match random.random_range(0..200) {
        0 => StateChange::Revoke,
        1 => StateChange::Delete,
        2..20 if fits == StateChange::Suspend => StateChange::Reactivate,
        2..20 => StateChange::Suspend,
        _ => fits,
    }
}

pub(super) fn after(change: StateChange) -> CredentialState {
    match change {
        StateChange::Suspend => CredentialState::Suspended,
        StateChange::Reactivate => CredentialState::Active,
        StateChange::Revoke => CredentialState::Revoked,
        StateChange::Delete => CredentialState::Gone,
    }
}

fn transition(change: StateChange) -> v1::Transition {
    match change {
        StateChange::Suspend => v1::Transition::Suspend,
        StateChange::Reactivate => v1::Transition::Reactivate,
        StateChange::Revoke => v1::Transition::Revoke,
        StateChange::Delete => v1::Transition::Delete,
    }
}

fn selector(credential: &WorkloadCredential) -> v1::Selector {
    let id = credential.device.certificate.id.clone();
    v1::Selector { selector: Some(v1::selector::Selector::CertificateId(id)) }
}

/// Classifies the error of a failed change.
fn classify_error(status: &Status) -> OperationOutcome {
    match status.code() {
        Code::FailedPrecondition => state_in_error(status.message())
            .map_or(OperationOutcome::Unknown, |state| OperationOutcome::Refused { state }),
        _ if is_unsent(status) => OperationOutcome::NotDone,
        _ => OperationOutcome::Unknown,
    }
}

/// Follows a fence until it completes. Returns `None` if the stream breaks first.
async fn follow(mut client: CredentialsClient<Channel>, revision: u64) -> Option<OperationOutcome> {
    let mut updates = client.fence(v1::FenceRequest { revision }).await.ok()?.into_inner();
    while let Some(update) = updates.message().await.ok()? {
        if update.complete {
            return Some(complete(update.nodes.iter().map(|node| (&*node.name, node.state()))));
        }
    }
    None
}

fn complete<'a>(nodes: impl Iterator<Item = (&'a str, v1::FenceState)>) -> OperationOutcome {
    let mut fenced = BrokerSet::default();
    let mut unconfirmed = BrokerSet::default();
    for (name, state) in nodes {
        let Some(broker) = broker(name) else { continue };
        match state {
            v1::FenceState::Confirmed => {}
            v1::FenceState::Fenced => fenced = fenced.and(broker),
            _ => unconfirmed = unconfirmed.and(broker),
        }
    }
    OperationOutcome::Complete { fenced, unconfirmed }
}

/// Reads the state and the revision of the read. Deleted certificates are not listed.
async fn list(
    mut client: CertificatesClient<Channel>,
    credential: &WorkloadCredential,
) -> Result<OperationOutcome, Status> {
    let request = v1::ListCertificatesRequest {
        tenant: TENANT.into(),
        device: credential.device.name.clone(),
        ..Default::default()
    };
    let response = client.list(request).await?.into_inner();
    let at = response.revision;
    Ok(match response.certificates.first() {
        Some(certificate) => {
            OperationOutcome::Seen { state: state(certificate), changed: certificate.revision, at }
        }
        None => OperationOutcome::Seen { state: CredentialState::Gone, changed: 0, at },
    })
}

async fn show(
    mut client: CertificatesClient<Channel>,
    credential: &WorkloadCredential,
) -> Result<OperationOutcome, Status> {
    let certificate = client.show(selector(credential)).await?.into_inner();
    Ok(OperationOutcome::Seen { state: state(&certificate), changed: certificate.revision, at: 0 })
}

fn state(certificate: &v1::Certificate) -> CredentialState {
    match certificate.state() {
        v1::State::Active => CredentialState::Active,
        v1::State::Suspended => CredentialState::Suspended,
        v1::State::Revoked => CredentialState::Revoked,
        v1::State::Deleted => CredentialState::Gone,
        v1::State::Inactive | v1::State::Unspecified => CredentialState::Inactive,
    }
}
