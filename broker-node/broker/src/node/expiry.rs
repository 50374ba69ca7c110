//! Reports to the control plane when this node's certificates expire.

use std::sync::Arc;
use std::time::Duration;

use revoq_credentials::expiry::Validity;
use revoq_credentials::pem;
use revoq_proto::client::{ControlChannel, Identity, Persistence};
use revoq_proto::v1;
use revoq_proto::v1::expiry_reports_client::ExpiryReportsClient;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::transport::tls::ServerCertificate;

/// How often the certificates are checked for a change.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// How often an unchanged report is repeated, because replicas keep reports only in memory.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30);

/// Never returns.
pub(crate) async fn report(
    channel: ControlChannel,
    identity: watch::Receiver<Identity>,
    server: Option<Arc<ServerCertificate>>,
) {
    let mut sent = None;
    let mut sent_at = Instant::now();
    loop {
        sleep(POLL_INTERVAL).await;
        let chain =
            pem::decode_all("node certificate", pem::CERTIFICATE, &identity.borrow().certificates_pem);
        let node = chain.ok().and_then(Validity::earliest).map(Into::into);
        let server = server.as_ref().and_then(|server| server.earliest_validity()).map(Into::into);
        let report = v1::NodeCertificates { node, server };
        if sent == Some(report) && sent_at.elapsed() < REPEAT_INTERVAL {
            continue;
        }
        let call = |channel| async move { ExpiryReportsClient::new(channel).report(report).await };
        if let Err(status) = channel.call(Persistence::READ, call).await {
            tracing::debug!(reason = status.message(), "cannot report the expiry of the node's certificates");
        }
        sent = Some(report);
        sent_at = Instant::now();
    }
}
