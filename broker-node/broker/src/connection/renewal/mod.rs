//! Certificate renewal and enrolment, over MQTT and EST. The node authenticates the device and relays its
//! request. The control plane decides and signs.

pub(super) mod est;
mod mqtt;

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use prometheus_client::metrics::counter::Counter;
use revoq_credentials::limits::CSR_BYTES_MAX;
use revoq_credentials::{Cause, Principal, QualifiedDevice, TenantName};
use revoq_mqtt::ClientId;
use revoq_overload::Share;
use revoq_proto::client::{ControlChannel, Persistence};
use revoq_proto::v1;
use revoq_proto::v1::enrol_request::Proof;
use revoq_proto::v1::enrolment_client::EnrolmentClient;
use tonic::{Code, Response, Status};

use super::MqttServer;
use crate::history::Explanation;
use crate::pool::{Tenancy, TenantPool};
pub(super) use mqtt::REQUEST_TOPIC;

/// The maximum number of certificate requests that a node has in flight to the control plane. An MQTT
/// connection can have one. Clients without a certificate count as one more tenant.
const IN_FLIGHT_MAX: usize = 16; // limit: renewal
/// How long a request may wait for its turn. It is then `unavailable` (HTTP 503), which counts as `renewals`.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10); // limit: renewal
/// Requests are idempotent, so they are retried through an election.
const RETRIES: Persistence = Persistence {
    repeatable: true,
    patience: Duration::from_secs(5),
    answer_timeout: Duration::from_secs(10),
};

/// DER certificates, each followed by its issuers.
type RenewalResult = Result<Vec<Bytes>, RenewalError>;

/// Why a request failed, as the device is told.
#[derive(Debug, thiserror::Error)]
enum RenewalError {
    #[error("invalid: {0}")]
    Invalid(String),
    #[error("invalid: the request is incomplete or larger than {CSR_BYTES_MAX} bytes")]
    TooLarge,
    #[error("denied: present a client certificate to renew it, or an enrolment token to EST's simpleenroll")]
    Unauthenticated,
    #[error("denied: {0}")]
    Denied(String),
    #[error("unavailable: {0}; try again later")]
    Unavailable(&'static str),
}

const NO_CONTROL_PLANE: RenewalError =
    RenewalError::Unavailable("the control plane cannot handle the request");

impl From<Status> for RenewalError {
    fn from(status: Status) -> RenewalError {
        let text = status.message().to_owned();
        match status.code() {
            Code::InvalidArgument => RenewalError::Invalid(text),
            Code::FailedPrecondition | Code::NotFound | Code::ResourceExhausted => RenewalError::Denied(text),
            _ => {
                tracing::debug!(%status, "cannot relay a certificate request");
                NO_CONTROL_PLANE
            }
        }
    }
}

/// Relays requests to the control plane.
pub(crate) struct RenewalClient {
    channel: ControlChannel,
    queue: RenewalQueue,
}

impl RenewalClient {
    /// `refused` counts the requests that waited too long for their turn.
    pub(crate) fn new(channel: ControlChannel, refused: Counter) -> RenewalClient {
        RenewalClient { channel, queue: RenewalQueue::new(refused) }
    }

    /// Renews the client's certificate. Unless `tenant` is empty, the client must belong to it.
    async fn renew(&self, client: &Principal, tenant: &str, csr: Bytes) -> RenewalResult {
        let fingerprint = client.certificate().ok_or(RenewalError::Unauthenticated)?;
        let proof = Proof::Certificate(Bytes::copy_from_slice(&fingerprint.0));
        self.enrol(Some(&client.tenant), proof, tenant, csr).await
    }

    async fn enrol(
        &self,
        share: Option<&TenantName>,
        proof: Proof,
        tenant: &str,
        csr: Bytes,
    ) -> RenewalResult {
        let request = &v1::EnrolRequest { csr, proof: Some(proof), tenant: tenant.to_owned() };
        let call = |channel| async move { EnrolmentClient::new(channel).enrol(request.clone()).await };
        certificates(self.queue.run(share, self.channel.call(RETRIES, call)).await?)
    }

    async fn issuers(&self, tenant: &str) -> RenewalResult {
        let request = &v1::RenewalTenant { tenant: tenant.to_owned() };
        let call = |channel| async move { EnrolmentClient::new(channel).issuers(request.clone()).await };
        certificates(self.queue.run(None, self.channel.call(RETRIES, call)).await?)
    }
}

fn certificates(response: Result<Response<v1::EnrolmentCertificates>, Status>) -> RenewalResult {
    Ok(response?.into_inner().certificates)
}

/// Limits the requests in flight, so that they delay neither revocations nor the renewals of other tenants.
struct RenewalQueue {
    in_flight: TenantPool,
    refused: Counter,
}

impl RenewalQueue {
    fn new(refused: Counter) -> RenewalQueue {
        // Even a cluster's only tenant shares the pool, with the clients that have no certificate.
        RenewalQueue { in_flight: TenantPool::new(IN_FLIGHT_MAX, Tenancy::shared()), refused }
    }

    /// Runs `request` in its turn. `tenant` must be authenticated.
    async fn run<T>(
        &self,
        tenant: Option<&TenantName>,
        request: impl Future<Output = T>,
    ) -> Result<T, RenewalError> {
        let turn = self.in_flight.acquire(Share::of(tenant), 1);
        let Ok(_permit) = tokio::time::timeout(QUEUE_TIMEOUT, turn).await else {
            self.refused.inc();
            return Err(RenewalError::Unavailable("too many requests are in progress"));
        };
        Ok(request.await)
    }
}

impl MqttServer {
    /// Counts a request for a certificate, and records a failure for the operator.
    fn record_renewal(
        &self,
        address: SocketAddr,
        client_id: Option<&ClientId>,
        client: Option<&Principal>,
        result: &RenewalResult,
    ) {
        let counters = &self.metrics.renewals;
        let counter = match result {
            Ok(_) => &counters.issued,
            Err(RenewalError::Invalid(_) | RenewalError::TooLarge) => &counters.invalid,
            Err(RenewalError::Unauthenticated) => &counters.unauthenticated,
            Err(RenewalError::Denied(_)) if client.is_none() => &counters.unauthenticated,
            Err(RenewalError::Denied(_)) => &counters.denied,
            Err(RenewalError::Unavailable(_)) => &counters.unavailable,
        };
        counter.inc();
        if let Err(error) = result {
            let device =
                client.and_then(|client| Some(QualifiedDevice::new(&client.tenant, client.device.as_ref()?)));
            self.record_rejection(
                address,
                client_id,
                &Explanation::new(Cause::RenewalFailed, "certificate request failed").detailed(error),
                device,
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn renewals_are_limited_per_tenant_and_per_node() {
        let [one, other] = ["one", "other"].map(|name| name.parse::<TenantName>().expect("a name"));
        let queue = RenewalQueue::new(Counter::default());
        let mut in_flight = Vec::new();
        for (tenant, requests) in [(Some(&one), 14), (None, 1), (Some(&other), 1)] {
            for _ in 0..requests {
                queue.run(tenant, ready(())).await.expect("the tenant has room");
                let mut request = Box::pin(queue.run(tenant, pending::<()>()));
                assert!((&mut request).now_or_never().is_none());
                in_flight.push(request);
            }
            queue.run(tenant, ready(())).await.expect_err("the tenant is at its limit");
        }
        queue.run(Some(&TenantName::default()), ready(())).await.expect_err("the node is at its limit");
        assert_eq!(queue.refused.get(), 4);
    }
}
