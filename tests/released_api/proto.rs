//! Calls and implements gRPC services, and identifies a client. `.ci/check-proto` covers the other generated types.

use std::cmp::Reverse;
use std::net::IpAddr;
use std::time::Duration;

use revoq_proto::client::{ControlChannel, Identity, Options, Persistence, Tls};
use revoq_proto::context::Bundle;
use revoq_proto::diagnostics::{
    ClientKey, DISMISS_ALWAYS, DISMISS_PREFIX, FINDING_KINDS, NEWEST_CLOSED, OLDEST_OPEN, SHARED_LOGIN,
    THROTTLED_BY, network_id,
};
use revoq_proto::secret::PROOF_METADATA;
use revoq_proto::v1::audit_client::AuditClient;
use revoq_proto::v1::audit_server::{Audit, AuditServer};
use revoq_proto::v1::publishing_client::PublishingClient;
use revoq_proto::v1::{
    AdditionalRole, ClientCounters, ClientName, Finding, ListAuditRequest, ListAuditResponse,
    PublishMessageRequest, PublishMessageResponse, PublishOutcome, PublishRequest, PublishResponse,
};
use revoq_proto::{EXPECTED_COUNT, PUBLISH_PAYLOAD_BYTES_MAX, PUBLISH_PROPERTIES_BYTES_MAX, convert};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

struct FixedAuditLog(ListAuditResponse);

#[tonic::async_trait]
impl Audit for FixedAuditLog {
    async fn list(&self, _: Request<ListAuditRequest>) -> Result<Response<ListAuditResponse>, Status> {
        Ok(Response::new(self.0.clone()))
    }
}

pub(crate) async fn call(bundle: &str) -> anyhow::Result<()> {
    let Bundle { cluster: _, endpoints, authority, certificate, key } = Bundle::parse(bundle)?;
    let tls = Tls::Mutual(Identity { certificates_pem: certificate, key_pem: key, authority_pem: authority });
    let time = Duration::from_secs(1);
    let options = Options { connect_timeout: time, keep_alive_interval: time, keep_alive_timeout: time };
    let persistence = Persistence { repeatable: true, patience: time, answer_timeout: time };
    let list = |channel| async move {
        let request = ListAuditRequest { after: 0, page_size: 1, tenant: String::new() };
        AuditClient::new(channel).list(request).await
    };
    let response = ControlChannel::new(&endpoints, &tls, options)?.call(persistence, list).await?;
    let _ = AuditServer::new(FixedAuditLog(response.into_inner()));
    Ok(())
}

/// The types of this service can grow, so this names only some of their fields and variants.
pub(crate) async fn publish(channel: Channel) -> anyhow::Result<bool> {
    let _: Option<PublishRequest> = PublishMessageRequest::from(PublishRequest::default()).to_plain();
    let _: PublishResponse = PublishMessageResponse::from(PublishResponse::default()).into();
    let request = PublishMessageRequest { topic: String::new(), wait_ms: 1_u64, ..Default::default() };
    let response = PublishingClient::new(channel).publish(request).await?.into_inner();
    Ok(matches!(response.outcome(), PublishOutcome::Replied))
}

pub(crate) fn use_constants_and_conversions() -> anyhow::Result<()> {
    let _: [&str; 2] = [EXPECTED_COUNT, PROOF_METADATA];
    let _: [usize; 2] = [PUBLISH_PAYLOAD_BYTES_MAX, PUBLISH_PROPERTIES_BYTES_MAX];
    let _: [&str; 5] = [DISMISS_ALWAYS, DISMISS_PREFIX, NEWEST_CLOSED, OLDEST_OPEN, THROTTLED_BY];
    let _: [&str; 4] = FINDING_KINDS;
    let _: (usize, Reverse<u64>) = Finding::default().rank();
    convert::values::role("role", AdditionalRole::Messenger.into())?;
    Ok(())
}

pub(crate) fn identify(address: IpAddr) {
    let keys =
        [ClientKey([0; 16]), ClientKey::new("tenant", "device", "client"), (&ClientName::default()).into()];
    let _: Vec<ClientKey> = ClientKey::split(&ClientKey::join(keys)).collect();
    let mut counters = ClientCounters::default();
    counters += ClientCounters::default();
    let _: (&str, u64, Option<u64>) = (SHARED_LOGIN, network_id(address), counters.ranked_by("bytes"));
}
