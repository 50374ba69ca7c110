//! Keeps a request for a notice open at every replica. Notices reveal a replica that hangs, and cost no traffic until then.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use revoq_limits::Backoff;
use revoq_proto::client::ControlChannel;
use revoq_proto::v1;
use revoq_proto::v1::notices_client::NoticesClient;
use tokio::sync::watch;

use crate::log_client::LogClient;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));

/// Receives the notices of all replicas.
pub(super) struct NoticeReceiver {
    /// The connections of the watch stream, so that the stream can move without a handshake.
    pub(super) channel: ControlChannel,
    /// Changes with each notice that this node is overdue.
    pub(super) overdue: watch::Sender<()>,
    pub(super) log_client: Arc<LogClient>,
}

/// The term in which each replica claims to lead the message log, by address. One that hangs never withdraws its claim.
type LeaderClaims<'a> = Mutex<BTreeMap<&'a str, u64>>;

impl NoticeReceiver {
    /// Never returns.
    pub(super) async fn run(self) {
        let claims = LeaderClaims::default();
        join_all(self.channel.addresses().map(|address| self.follow(address, &claims))).await;
    }

    async fn follow<'a>(&self, address: &'a str, claims: &LeaderClaims<'a>) {
        let mut request = v1::NoticeRequest::default();
        let mut backoff = BACKOFF;
        while let Some(replica) = self.channel.to(address) {
            let notice = NoticesClient::new(replica).next(request).await.map(tonic::Response::into_inner);
            request.messages_term = notice.as_ref().map_or(0, |notice| notice.messages_term);
            self.record_claim(claims, address, request.messages_term);
            match notice {
                Ok(notice) => {
                    backoff.reset();
                    self.overdue.send_if_modified(|()| notice.is_overdue);
                }
                Err(status) => {
                    tracing::debug!(
                        replica = address,
                        reason = status.message(),
                        "no notices from a replica"
                    );
                    tokio::time::sleep(backoff.fail(rand::random())).await;
                }
            }
        }
    }

    fn record_claim<'a>(&self, claims: &LeaderClaims<'a>, address: &'a str, term: u64) {
        let mut claims = claims.lock();
        claims.insert(address, term);
        let latest = claims.iter().filter(|(_, term)| **term > 0).max_by_key(|(_, term)| **term);
        self.log_client.set_announced_leader(latest.map(|(address, _)| *address));
    }
}
