//! Enables each upgrade rule of the message log.

use std::sync::Arc;
use std::time::Duration;

use revoq_credentials::Feature;
use revoq_message_log::{UpgradeRule, query};
use revoq_rows::Reader as _;
use revoq_state::Operation;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tracing::{debug, info};

use super::{LeaderCommand, LeaderContext};
use crate::cluster::{ACTOR, Cluster};
use crate::error::Error;

/// The rules whose features the leader puts in use itself. Once a feature is in use, nodes that would diverge
/// under its rule are rejected.
const RULES: [(UpgradeRule, Feature); 6] = [
    (UpgradeRule::AuthorizeWills, Feature::WillAuthorization),
    (UpgradeRule::SearchAllMembers, Feature::MemberSearch),
    (UpgradeRule::Quotas, Feature::Quotas),
    (UpgradeRule::Ordering, Feature::SessionOrdering),
    (UpgradeRule::IncrementalMaintenance, Feature::IncrementalMaintenance),
    (UpgradeRule::CompleteDelivery, Feature::CompleteDelivery),
];
/// The rules that wait for their features. Putting these in use would make an upgrade final, even if it is on hold.
const FORMAT_RULES: [(UpgradeRule, Feature); 6] = [
    (UpgradeRule::LastDisconnects, Feature::Format5),
    (UpgradeRule::FormerMembers, Feature::Format6),
    (UpgradeRule::DeviceOversight, Feature::Format6),
    (UpgradeRule::SessionSpace, Feature::Format7),
    (UpgradeRule::BoundedSteps, Feature::Format8),
    (UpgradeRule::StoredCauses, Feature::Format8),
];
/// How often a log that has never served a broker node is checked.
const BOOTSTRAP_POLL: Duration = Duration::from_millis(100);
/// How often the leader checks whether the upgrade is final.
const UPGRADE_POLL: Duration = Duration::from_millis(250);
/// The delay after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Returns when every rule is enabled or queued for proposal.
///
/// # Errors
/// The state cannot be read.
pub(super) async fn enable(
    context: Arc<LeaderContext>,
    commands: mpsc::Sender<LeaderCommand>,
) -> Result<(), Error> {
    // Wait until a broker node has caused the first row to be written. As soon as any row exists, the group
    // counts as bootstrapped, even if too few replicas are voters.
    while context.group.reader()?.scan(&[], &[u8::MAX], 1)?.is_empty() {
        sleep(BOOTSTRAP_POLL).await;
    }
    for (rule, feature) in RULES {
        if query::is_enabled(&context.group.reader()?, rule)? {
            continue;
        }
        while let Err(error) = put_in_use(&context.cluster, feature).await {
            debug!(%feature, %error, "a feature of the message log is not enabled yet");
            sleep(RETRY_INTERVAL).await;
        }
        info!(%feature, "enabling a feature of the message log");
        // If the driver has stopped, the next leader does this.
        let _ = commands.send(LeaderCommand::Enable(rule)).await;
    }
    if !query::are_sessions_counted(&context.group.reader()?)? {
        let _ = commands.send(LeaderCommand::CountSessions).await;
    }
    for (rule, feature) in FORMAT_RULES {
        if query::is_enabled(&context.group.reader()?, rule)? {
            continue;
        }
        while !context.cluster.state.is_in_use(feature) {
            sleep(UPGRADE_POLL).await;
        }
        let _ = commands.send(LeaderCommand::Enable(rule)).await;
    }
    Ok(())
}

async fn put_in_use(cluster: &Cluster, feature: Feature) -> Result<(), Error> {
    if !cluster.state.is_in_use(feature) {
        cluster.propose(ACTOR, Operation::UseFeature { name: feature.name().to_owned() }).await??;
    }
    Ok(())
}
