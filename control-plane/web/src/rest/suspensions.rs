//! Suspends and reactivates the devices of a filter, and undoes suspensions.

use axum::Json;
use revoq_api::view::SuspensionsChanged;
use revoq_api::{AdminAction, ApiError};
use revoq_proto::v1;
use revoq_proto::v1::change_suspensions_request::Action;
use serde::Deserialize;
use utoipa::ToSchema;

use super::JsonResult;
use super::api_client::{ApiClient, TenantParameter};
use super::credentials::{StateFilter, number};
use super::guard::DryRun;
use super::response::{JsonBodyExtractor, Ttl};
use super::texts::{DeviceText, LabelledText, given};

/// Give exactly one of `suspend`, `reactivate` and `undo`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SuspensionsChange {
    /// The devices to suspend.
    suspend: Option<DeviceFilter>,
    /// The devices to reactivate, whoever has suspended them.
    reactivate: Option<DeviceFilter>,
    /// The revision of a suspension with any selector or filter. Lifts what it has suspended, unless another
    /// change has suspended that too.
    undo: Option<u64>,
    /// A comment for the audit log, at most 256 bytes.
    #[serde(default)]
    #[schema(max_length = 256)]
    comment: String,
    /// The `selection` of a dry run. The request changes nothing if it would select something else by now.
    #[serde(default)]
    selection: String,
}

/// Give `names`, `all`, or at least one condition. A device must meet every condition.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct DeviceFilter {
    /// These devices.
    #[serde(default)]
    #[schema(max_items = 1000)]
    names: Vec<DeviceText>,
    /// Every device of the tenant.
    #[serde(default)]
    all: bool,
    /// Devices with this label.
    label: Option<LabelledText>,
    /// Devices whose name contains this text, in any case.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = String, required = false, min_length = 1)]
    name_contains: Option<String>,
    /// Devices in this state.
    #[schema(inline)]
    state: Option<StateFilter>,
    /// `online`, `offline` or `never`. `offline` includes the devices that have never connected.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = String, required = false, pattern = "^(online|offline|never)$")]
    presence: Option<String>,
    /// Devices that have been offline for at least this long.
    #[schema(inline)]
    offline_for: Option<Ttl>,
}

impl DeviceFilter {
    fn wire(self) -> Result<v1::DeviceFilter, ApiError> {
        let label = self.label.map(|LabelledText(text)| match text.split_once('=') {
            Some((key, value)) => Ok(v1::Label { key: key.to_owned(), value: value.to_owned() }),
            None => Err(ApiError::invalid("label", &text, "use key=value")),
        });
        Ok(v1::DeviceFilter {
            names: self.names.into_iter().map(|DeviceText(name)| name).collect(),
            all: self.all,
            label: label.transpose()?,
            name_contains: self.name_contains.unwrap_or_default(),
            state: number(self.state),
            presence: self.presence.unwrap_or_default(),
            offline_ms: self.offline_for.unwrap_or_default().0,
        })
    }
}

/// Suspend or reactivate the devices that match a filter, or undo a suspension.
///
/// The fence of the response's revision covers the whole change. An interrupted request may have changed some devices.
#[utoipa::path(post, path = AdminAction::ChangeSuspensions.path(), params(TenantParameter, DryRun), request_body = SuspensionsChange, responses((status = 200, body = SuspensionsChanged)))]
pub(super) async fn change_suspensions(
    DryRun { dry_run }: DryRun,
    ApiClient { api, caller, tenant }: ApiClient,
    JsonBodyExtractor(body): JsonBodyExtractor<SuspensionsChange>,
) -> JsonResult<SuspensionsChanged> {
    let action = match (body.suspend, body.reactivate, body.undo) {
        (Some(filter), None, None) => Action::Suspend(filter.wire()?),
        (None, Some(filter), None) => Action::Reactivate(filter.wire()?),
        (None, None, Some(revision)) => Action::Undo(revision),
        _ => {
            return Err(
                ApiError::invalid("action", "", "give exactly one of suspend, reactivate and undo").into()
            );
        }
    };
    let action = Some(action);
    let SuspensionsChange { comment, selection, .. } = body;
    let request = v1::ChangeSuspensionsRequest { tenant, action, comment, dry_run, change_id: 0, selection };
    let response = api.change_suspensions(caller, request.clone()).await?;
    Ok(Json(SuspensionsChanged::new(&request, response)))
}
