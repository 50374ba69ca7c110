//! Driver: keeps the certificate and the trust anchors with which this node connects to replicas current.
//!
//! The key never changes. The mesh pins the certificate with which the node joined, and keeps using that.

use std::time::Duration;

use revoq_credentials::expiry::is_broker_renewal_due;
use revoq_credentials::pem;
use revoq_proto::client::{ControlChannel, Identity, Options, Persistence};
use revoq_proto::v1;
use revoq_proto::v1::node_renewal_client::NodeRenewalClient;
use tokio::sync::watch;
use tonic::Status;

use crate::clock;

const POLL_INTERVAL: Duration = Duration::from_secs(3);
const PERSISTENCE: Persistence = Persistence { answer_timeout: Duration::from_secs(10), ..Persistence::READ };

pub(crate) struct IdentityRenewal {
    pub(crate) channel: ControlChannel,
    pub(crate) identity: watch::Sender<Identity>,
    /// The result of each poll, for the listeners.
    pub(crate) issuers: watch::Sender<Option<v1::ClusterIssuers>>,
    /// False for an identity from files, because the next process would not have the new certificate.
    pub(crate) may_renew: bool,
}

impl IdentityRenewal {
    /// Never returns.
    pub(crate) async fn run(self) {
        let mut revision = 0;
        let mut was_failing = false;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let call = |channel| async {
                NodeRenewalClient::new(channel).issuers(v1::ClusterIssuersRequest {}).await
            };
            // The watch stream reports an unreachable control plane.
            let Ok(issuers) = self.channel.call(PERSISTENCE, call).await else { continue };
            let issuers = issuers.into_inner();
            // A lagging replica must not bring back a retired authority.
            if issuers.revision < revision {
                continue;
            }
            revision = issuers.revision;
            self.issuers.send_replace(Some(issuers.clone()));
            let result = self.follow(&issuers).await;
            if let (Err(status), false) = (&result, was_failing) {
                tracing::warn!(reason = status.message(), "cannot renew this node's certificate; retrying");
            }
            was_failing = result.is_err();
        }
    }

    async fn follow(&self, issuers: &v1::ClusterIssuers) -> Result<(), Status> {
        let mut identity = self.identity.borrow().clone();
        if issuers.generation > 1 {
            identity.authority_pem = pem::encode_certificates(&issuers.trusted);
            self.install(&identity)?;
        }
        let chain = pem::decode_all("node certificate", pem::CERTIFICATE, &identity.certificates_pem);
        let leaf = chain.map_err(|error| Status::internal(error.to_string()))?.swap_remove(0);
        if self.may_renew && is_broker_renewal_due(&leaf, &issuers.current, clock::now().millis()) {
            let renewed = self.channel.call(PERSISTENCE, |channel| {
                let request = v1::RenewNodeRequest { certificate: leaf.clone().into() };
                async move { NodeRenewalClient::new(channel).renew(request).await }
            });
            identity.certificates_pem = pem::encode_certificates(&renewed.await?.into_inner().certificates);
            self.install(&identity)?;
            tracing::info!("renewed this node's certificate");
        }
        if issuers.awaits_confirmation && identity.issuer().is_some_and(|own| own == issuers.current) {
            let request = v1::ConfirmAuthorityRequest { generation: issuers.generation };
            let call = |channel| async move { NodeRenewalClient::new(channel).confirm(request).await };
            self.channel.call(PERSISTENCE, call).await?;
        }
        Ok(())
    }

    fn install(&self, identity: &Identity) -> Result<(), Status> {
        if *identity != *self.identity.borrow() {
            let reconfigured = self.channel.reconfigure(&identity.clone().into(), Options::default());
            reconfigured.map_err(|error| Status::internal(error.to_string()))?;
            self.identity.send_replace(identity.clone());
        }
        Ok(())
    }
}
