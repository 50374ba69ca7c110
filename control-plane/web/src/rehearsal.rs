//! The preview of a setting's new value, for the REST API and the console.

use revoq_api::view::SessionList;
use revoq_api::{Api, ApiError, AuthenticatedCaller};
use revoq_credentials::settings::table::OUTBOUND_ALLOW;
use revoq_proto::v1;

/// Returns the sessions that the value would cut, and warnings about the integrations that it would cut off.
pub(crate) async fn rehearse(
    api: &Api,
    caller: AuthenticatedCaller,
    request: v1::RehearseSettingRequest,
) -> Result<(SessionList, Vec<String>), ApiError> {
    let allow_list = (request.key == OUTBOUND_ALLOW.key).then(|| request.value.clone());
    let cut = api.rehearse_setting(caller.clone(), request).await?.into();
    let Some(value) = allow_list else { return Ok((cut, Vec::new())) };
    Ok((cut, api.rehearse_allow_list(caller, v1::RehearseAllowListRequest { value }).await?.warnings))
}
