//! Diagnoses and traces clients, and lists those that need attention.

use std::convert::identity;

use axum::Json;
use axum::response::Response;
use axum::response::sse::{Event, KeepAlive};
use futures_util::{StreamExt as _, stream};
use revoq_api::view::{
    Diagnosis, FINDINGS_MAX, FindingList, PresenceList, SubscriberList, TopClientList, TraceEvent,
    TraceStatus, select_findings,
};
use revoq_api::{AdminAction, ApiError, ResponseStream};
use revoq_proto::diagnostics::ALL_FINDING_KINDS;
use revoq_proto::v1;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::json;
use utoipa::{IntoParams, ToSchema};

use super::api_client::{ApiClient, TenantParameter};
use super::credentials::{DevicesQuery, StateFilter, number};
use super::messages::KEEP_ALIVE_INTERVAL;
use super::response::{BoundedU32, RestQueryExtractor, Ttl, event_stream, json_event};
use super::texts::{DeviceText, given};
use super::{JsonResult, Problem};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ClientQuery {
    /// The device.
    #[serde(default, deserialize_with = "given")]
    #[param(inline)]
    device: Option<DeviceText>,
    /// A client identifier, instead of `device`.
    #[serde(default)]
    client_id: String,
}

/// State why a device or an anonymous client is offline or in trouble, with its recent history.
#[utoipa::path(get, path = AdminAction::Diagnose.path(), params(TenantParameter, ClientQuery),
    responses((status = 200, body = Diagnosis)))]
pub(super) async fn diagnosis(
    ApiClient { api, caller, tenant }: ApiClient,
    RestQueryExtractor(ClientQuery { device, client_id }): RestQueryExtractor<ClientQuery>,
) -> JsonResult<Diagnosis> {
    let request = v1::DiagnoseRequest { tenant, device: device.unwrap_or_default().0, client_id };
    Ok(Json(api.diagnose(caller, request).await?.into()))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct PresenceQuery {
    /// Only devices in this state.
    #[param(inline)]
    state: Option<StateFilter>,
    /// `online`, `offline` or `never`. `offline` includes the devices that have never connected.
    #[serde(default, deserialize_with = "given")]
    #[param(value_type = String, required = false, pattern = "^(online|offline|never)$")]
    presence: Option<String>,
    /// Only devices that have been offline for at least this long.
    #[param(inline)]
    offline_for: Option<Ttl>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct PresencePage {
    #[serde(flatten)]
    list: PresenceList,
    /// The `cursor` of the next page, or null on the last page. Earlier pages may be empty.
    next: Option<String>,
}

/// List devices by state and by how long they have been offline.
///
/// `limit` is the number of devices to examine, so a page may be empty although more follow.
#[utoipa::path(get, path = AdminAction::ListPresence.path(), params(TenantParameter, DevicesQuery, PresenceQuery),
    responses((status = 200, body = PresencePage)))]
pub(super) async fn device_presence(
    ApiClient { api, caller, tenant }: ApiClient,
    RestQueryExtractor(devices): RestQueryExtractor<DevicesQuery>,
    RestQueryExtractor(PresenceQuery { state, presence, offline_for }): RestQueryExtractor<PresenceQuery>,
) -> JsonResult<PresencePage> {
    let v1::ListDevicesRequest { tenant, label, page_size, page_token } = devices.into_request(tenant)?;
    let state = number(state);
    let presence = presence.unwrap_or_default();
    let Ttl(offline_ms) = offline_for.unwrap_or_default();
    let request =
        v1::ListPresenceRequest { tenant, label, state, presence, offline_ms, page_size, page_token };
    let mut list = PresenceList::default();
    let next = list.append(api.list_presence(caller, request).await?);
    Ok(Json(PresencePage { list, next }))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct TopQuery {
    /// The counter to sort by. Defaults to `messages`.
    #[serde(default, deserialize_with = "given")]
    #[param(value_type = String, required = false, pattern = "^(messages|deliveries|bytes|reconnects|denials)$")]
    by: Option<String>,
    /// Count all that the broker nodes remember, instead of the last 5 to 10 minutes.
    #[serde(default)]
    total: bool,
    /// The maximum length of the list. 0 selects the default, 20.
    #[serde(default)]
    #[param(value_type = u32, maximum = 100)]
    limit: BoundedU32<100>,
}

/// List the clients with the highest value of a counter.
#[utoipa::path(get, path = AdminAction::ListTopClients.path(), params(TopQuery),
    responses((status = 200, body = TopClientList)))]
pub(super) async fn top_clients(
    ApiClient { api, caller, .. }: ApiClient,
    RestQueryExtractor(TopQuery { by, total, limit }): RestQueryExtractor<TopQuery>,
) -> JsonResult<TopClientList> {
    let request = v1::ListTopClientsRequest {
        tenant: String::new(),
        by: by.unwrap_or_default(),
        total,
        limit: limit.0,
    };
    Ok(Json(api.list_top_clients(caller, request).await?.into()))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct LimitQuery {
    /// The maximum length of the list. 0 selects the default, 100.
    #[serde(default)]
    #[param(value_type = u32, maximum = 1000)]
    limit: BoundedU32<1000>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct TopicQuery {
    /// A topic name, without wildcards.
    topic: String,
}

/// List the sessions that would receive a message on a topic.
#[utoipa::path(get, path = AdminAction::ListSubscribers.path(), params(TenantParameter, TopicQuery, LimitQuery),
    responses((status = 200, body = SubscriberList)))]
pub(super) async fn subscribers(
    ApiClient { api, caller, tenant }: ApiClient,
    RestQueryExtractor(TopicQuery { topic }): RestQueryExtractor<TopicQuery>,
    RestQueryExtractor(LimitQuery { limit }): RestQueryExtractor<LimitQuery>,
) -> JsonResult<SubscriberList> {
    let request = v1::ListSubscribersRequest { tenant, topic, limit: limit.0 };
    Ok(Json(api.list_subscribers(caller, request).await?.into()))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct KindQuery {
    /// Only findings of this kind.
    #[serde(default, deserialize_with = "finding_kind")]
    #[param(value_type = String, required = false, pattern = "^(unrecorded_certificate|cloned_credential|client_id_conflict|policy_denials|flapping)$")]
    kind: String,
}

fn finding_kind<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Some(String::deserialize(deserializer)?)
        .filter(|kind| ALL_FINDING_KINDS.contains(&kind.as_str()))
        .ok_or_else(|| D::Error::custom(format!("must be one of {}", ALL_FINDING_KINDS.join(", "))))
}

/// List the findings of the last 24 hours, gravest first.
#[utoipa::path(get, path = AdminAction::ListFindings.path(), params(KindQuery, LimitQuery),
    responses((status = 200, body = FindingList)))]
pub(super) async fn findings(
    ApiClient { api, caller, .. }: ApiClient,
    RestQueryExtractor(KindQuery { kind }): RestQueryExtractor<KindQuery>,
    RestQueryExtractor(LimitQuery { limit }): RestQueryExtractor<LimitQuery>,
) -> JsonResult<FindingList> {
    let request = v1::ListFindingsRequest { tenant: String::new(), limit: FINDINGS_MAX };
    let limit = if limit.0 == 0 { 100 } else { limit.0 };
    Ok(Json(select_findings(api.list_findings(caller, request).await?, &kind, limit).into()))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct TraceQuery {
    /// An IP address or a range such as `192.0.2.0/24`, instead of `device`.
    #[serde(default)]
    address: String,
    /// The duration of the trace. Defaults to `5m`; at most `1h`.
    #[serde(rename = "for")]
    #[param(inline)]
    duration: Option<Ttl>,
}

/// Stream the handshakes, packets and decisions of matching connections, until the trace ends.
///
/// Each is a `trace` event. A `status` event comes first, and names the broker nodes whose clients are not
/// traced. A `left_out` event counts the events dropped by the rate limit. With `device`, `tenant` defaults to
/// the tenant that the token is bound to, or else to `default`.
#[utoipa::path(get, path = AdminAction::Trace.path(), params(ClientQuery, TraceQuery),
    responses((status = 200, body = TraceEvent, content_type = "text/event-stream")))]
pub(super) async fn trace_clients(
    ApiClient { api, caller, tenant }: ApiClient,
    RestQueryExtractor(ClientQuery { device, client_id }): RestQueryExtractor<ClientQuery>,
    RestQueryExtractor(TraceQuery { address, duration }): RestQueryExtractor<TraceQuery>,
) -> Result<Response, Problem> {
    let (tenant, device) = device.map_or_default(|DeviceText(device)| (tenant, device));
    let Ttl(duration_ms) = duration.unwrap_or_default();
    let updates =
        api.trace(caller, v1::TraceRequest { tenant, device, client_id, address, duration_ms }).await?;
    let mut known = None;
    let events = updates.flat_map(move |update| {
        let events: Vec<Result<Event, ApiError>> = match update {
            Ok(update) => trace_events(&mut known, update).into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        };
        stream::iter(events)
    });
    let keep_alive = KeepAlive::new().interval(KEEP_ALIVE_INTERVAL);
    Ok(event_stream(ResponseStream::new(events), keep_alive, identity))
}

fn trace_events(known: &mut Option<TraceStatus>, update: v1::TraceUpdate) -> Vec<Event> {
    let status = TraceStatus::changed(known, &update).map(|status| json_event("status", status));
    let left_out = (update.left_out > 0).then(|| json_event("left_out", json!({"events": update.left_out})));
    let events = update.events.into_iter().map(|event| json_event("trace", TraceEvent::from(event)));
    status.into_iter().chain(events).chain(left_out).collect()
}
