//! Calls and implements a gRPC service, and identifies a client. `.ci/check-proto` covers the other generated types.

use std::net::IpAddr;
use std::time::Duration;

use revoq_proto::client::{ControlChannel, Identity, Options, Persistence, Tls};
use revoq_proto::context::Bundle;
use revoq_proto::diagnostics::{ClientKey, SHARED_LOGIN, network_id};
use revoq_proto::v1::audit_client::AuditClient;
use revoq_proto::v1::audit_server::{Audit, AuditServer};
use revoq_proto::v1::{ClientCounters, ClientName, ListAuditRequest, ListAuditResponse};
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

pub(crate) fn identify(address: IpAddr) {
    let keys =
        [ClientKey([0; 16]), ClientKey::new("tenant", "device", "client"), (&ClientName::default()).into()];
    let _: Vec<ClientKey> = ClientKey::split(&ClientKey::join(keys)).collect();
    let mut counters = ClientCounters::default();
    counters += ClientCounters::default();
    let _: (&str, u64, Option<u64>) = (SHARED_LOGIN, network_id(address), counters.ranked_by("bytes"));
}
