//! Reports to the control plane that this node sheds load.

use std::sync::Arc;
use std::time::Duration;

use revoq_overload::Bottleneck;
use revoq_proto::client::{ControlChannel, Persistence};
use revoq_proto::v1::ShedConnections;
use revoq_proto::v1::load_reports_client::LoadReportsClient;

use super::LoadShedder;

const INTERVAL: Duration = Duration::from_secs(3);

/// Never returns.
pub(crate) async fn report(channel: ControlChannel, shedder: Arc<LoadShedder>) {
    let mut reported = [0; 4];
    loop {
        tokio::time::sleep(INTERVAL).await;
        let totals = [Bottleneck::Cpu, Bottleneck::Credentials, Bottleneck::MessageLog, Bottleneck::Network]
            .map(|bottleneck| shedder.shed(bottleneck).get());
        if totals == reported {
            continue;
        }
        let [cpu, credentials, message_log, network] =
            std::array::from_fn(|index| totals[index] - reported[index]);
        let report = ShedConnections { cpu, credentials, message_log, network };
        let call = |channel| async move { LoadReportsClient::new(channel).report(report).await };
        match channel.call(Persistence::READ, call).await {
            Ok(_) => reported = totals,
            Err(status) => tracing::debug!(reason = status.message(), "cannot report the node's load"),
        }
    }
}
