//! Applies `revocation_threshold` to a command that sends several requests, each of which may be below it.
use revoq_credentials::settings::table::REVOCATION_THRESHOLD;
use revoq_proto::v1;
use revoq_proto::v1::settings_client::SettingsClient;

use crate::api::{ControlPlaneClient, rpc};
use crate::error::Error;

/// Returns the threshold, if the cluster has one.
pub(crate) async fn read(api: &ControlPlaneClient) -> Result<Option<u64>, Error> {
    let settings = api.read(v1::ListSettingsRequest {}, rpc!(SettingsClient::list)).await?.settings;
    Ok(settings.iter().find(|one| one.key == REVOCATION_THRESHOLD.key).and_then(|one| one.value.parse().ok()))
}

/// Checks the number of credentials that all requests together change. A repeated command changes fewer than it
/// states, and counts the others as `unchanged`. Replicas accept an expected count only from an administrator.
pub(crate) fn problem(
    threshold: Option<u64>,
    expect: Option<u64>,
    changed: u64,
    unchanged: u64,
) -> Option<String> {
    match (expect, threshold) {
        (Some(expect), _) if changed > 0 && !(changed..=changed + unchanged).contains(&expect) => {
            Some(format!("the number of affected credentials is {changed}, not {expect}; check the input"))
        }
        (None, Some(threshold)) if changed > threshold => Some(format!(
            "this permanently affects {changed} credentials, more than the {} of {threshold}, so an administrator \
             must state that count with --expect",
            REVOCATION_THRESHOLD.key
        )),
        _ => None,
    }
}
