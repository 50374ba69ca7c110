//! The requests for notices that a simulated broker keeps open at every replica, like a real one.

use std::time::Duration;

use futures_util::future::join_all;
use revoq_proto::client::ControlChannel;
use revoq_proto::v1::NoticeRequest;
use revoq_proto::v1::notices_client::NoticesClient;
use tokio::sync::watch;
use tonic::transport::Channel;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Changes `overdue` with each notice that the broker is overdue. Never returns.
pub(super) async fn receive(channel: ControlChannel, overdue: watch::Sender<()>) {
    let replicas: Vec<Channel> = channel.addresses().filter_map(|address| channel.to(address)).collect();
    join_all(replicas.into_iter().map(|replica| follow(replica, overdue.clone()))).await;
}

async fn follow(replica: Channel, overdue: watch::Sender<()>) {
    let mut client = NoticesClient::new(replica);
    let mut request = NoticeRequest::default();
    loop {
        let Ok(notice) = client.next(request).await else {
            tokio::time::sleep(RETRY_DELAY.mul_f64(rand::random_range(0.5..1.5))).await;
            continue;
        };
        request.messages_term = notice.get_ref().messages_term;
        overdue.send_if_modified(|()| notice.get_ref().is_overdue);
    }
}
