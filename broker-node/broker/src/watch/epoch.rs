//! Detects that the cluster was recovered, and reports the view's denials before a snapshot replaces it.

use std::time::Duration;

use prost::Message as _;
use revoq_credentials::{TenantName, View};
use revoq_proto::convert::change_for_broker;
use revoq_proto::v1::recovery_client::RecoveryClient;
use revoq_proto::{WATCH_EPOCH, v1};
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// A request is sent once its denials exceed this size, which is about 1,000 credentials.
const REPORT_BYTES: usize = 48 * 1024;
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a node that the cluster does not know tries to report, once a second.
const LAST_REPORT_ATTEMPTS: u32 = 10;

/// The first revision of an epoch; `None` from a replica that does not state it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct EpochId(Option<u64>);

impl EpochId {
    pub(super) fn of(metadata: &MetadataMap) -> EpochId {
        EpochId(metadata.get(WATCH_EPOCH).and_then(|value| value.to_str().ok()?.parse().ok()))
    }

    /// Whether a view is from another epoch. `of_view` was stated by the replica that sent its snapshot.
    pub(super) fn excludes(self, view: &View, of_view: EpochId) -> bool {
        let revision = view.revision().0;
        revision > 0
            && self.0.is_some_and(|first| revision < first || of_view.0.is_some_and(|own| own != first))
    }
}

/// Whether a replica of a later epoch does not know this node. That cannot be because the replica lags.
pub(super) fn is_left_behind(view: &View, refusal: &Status) -> bool {
    refusal.code() == Code::Unauthenticated
        && EpochId::of(refusal.metadata()).excludes(view, EpochId::default())
}

/// Reports the denials of a node whose join was lost. Only an unfinished forced recovery accepts them.
pub(super) async fn report_before_exit(view: &View, replica: Channel) {
    for _ in 0..LAST_REPORT_ATTEMPTS {
        match report_denials(view, replica.clone()).await {
            Err(status) if status.code() != Code::Unauthenticated => {
                tracing::warn!(%status, "cannot report the denials of the lost history");
            }
            _ => return,
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Reports the denials of a view, if the cluster may have lost any. Fails without a quorum, so a lost replica
/// that returns cannot replace the view.
pub(super) async fn report_denials(view: &View, replica: Channel) -> Result<(), Status> {
    let mut client = RecoveryClient::new(replica);
    let revision = view.revision().0;
    let mut send = async |denials| {
        let call = client.report(v1::ReportDenialsRequest { revision, denials });
        tokio::time::timeout(REPORT_TIMEOUT, call)
            .await
            .map_err(|_| Status::unavailable("no response to Report"))?
    };
    let response = send(Vec::new()).await?.into_inner();
    tracing::warn!(revision, response.wants_denials, "the cluster was recovered; replacing the view");
    if !response.wants_denials {
        return Ok(());
    }
    let tenants: Vec<TenantName> = response.tenants.iter().filter_map(|name| name.parse().ok()).collect();
    let mut denials =
        view.denials(&tenants).filter_map(|change| change_for_broker(&change, &mut |_| None)).peekable();
    while denials.peek().is_some() {
        let mut page = Vec::new();
        let mut bytes = 0;
        while let Some(denial) = denials.next_if(|_| bytes < REPORT_BYTES) {
            bytes += denial.encoded_len();
            page.push(denial);
        }
        send(page).await?;
    }
    Ok(())
}
