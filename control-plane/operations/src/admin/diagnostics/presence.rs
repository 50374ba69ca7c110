//! Lists devices by state and by how long they have been offline.

use revoq_api::{AdminAction, DeviceCriteria};
use revoq_credentials::{Device, DeviceCredential, Selector, TenantName};
use revoq_message_log::query as log;
use revoq_proto::convert::parse;
use revoq_proto::convert::values::optional_label;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_replica::diagnostics::reports::{self, Detail};
use revoq_rows::Reader;
use revoq_state::query::{self, DeviceOrder, DeviceSearch, SelectorMatches};

use super::key_of;
use crate::admin::cancellation::CancellableReader;
use crate::admin::{AdminOperations, PageRequest, pages};

impl AdminOperations {
    pub(crate) async fn list_presence(
        &self,
        request: v1::ListPresenceRequest,
    ) -> Result<v1::ListPresenceResponse, Error> {
        self.search_presence(request, None, DeviceOrder::Name).await
    }

    /// With `criteria`, examines only the devices in the requested state that meet them, in this `order`.
    pub(crate) async fn search_presence(
        &self,
        request: v1::ListPresenceRequest,
        criteria: Option<DeviceCriteria>,
        order: DeviceOrder,
    ) -> Result<v1::ListPresenceResponse, Error> {
        let tenant: TenantName = parse("tenant", &request.tenant)?;
        let label = optional_label(request.label.as_ref())?;
        let state = pages::optional_state(request.state)?;
        let paging = PageRequest::parse(request.page_size, &request.page_token)?;
        let wanted = wanted_presences(&request)?;
        let (permit, _, reader) = self.read_visible(AdminAction::ListPresence, &request.tenant).await?;
        let owner = tenant.clone();
        let (reader, _cancel_on_drop) = CancellableReader::new(reader);
        let (mut page, reader) = run_blocking(move || {
            let token = paging.token.as_ref();
            let search = criteria.as_ref().map(|DeviceCriteria { text, among, .. }| DeviceSearch {
                text,
                label: label.as_ref(),
                state,
                among: among.as_deref(),
                order,
            });
            let page = pages::read_page(paging.rows, |rows| match search {
                Some(search) => query::search_devices(&reader, &owner, search, rows, token),
                None => query::list_devices(&reader, &owner, label.as_ref(), rows, token),
            })?;
            Ok((page, reader.inner))
        })
        .await?;
        page.items.retain(|device| state.is_none_or(|state| device.status.state == state));
        let (keys, names): (Vec<_>, Vec<_>) =
            page.items.iter().map(|device| (key_of(device), device.name.clone())).unzip();
        let (reports, stored) = tokio::join!(
            reports::gather(&self.brokers, &keys, Detail::Counters),
            self.read_log(permit, move |states| {
                let read = names
                    .iter()
                    .map(|name| log::device_presence(&states.messages, tenant.as_str(), name.as_str()));
                Ok(read.collect::<Result<Vec<_>, _>>()?)
            }),
        );
        let mut response = v1::ListPresenceResponse {
            devices: Vec::new(),
            next_page_token: pages::next_page_token(page.next),
            revision: reader.applied(),
            time_ms: self.now().0,
            missing: reports.missing,
            is_log_missing: stored.is_none(),
        };
        run_blocking(move || {
            let mut stored = stored.into_iter().flatten();
            for (device, report) in page.items.iter().zip(reports.items) {
                let presence = Presence::new(
                    Some(device),
                    &report,
                    stored.next().unwrap_or_default(),
                    &response.missing,
                );
                let listed = describe(&reader, device, presence)?;
                let since = listed.last_disconnect.as_ref().map_or(device.created.0, |last| last.time_ms);
                if wanted.contains(&listed.presence.as_str())
                    && response.time_ms.saturating_sub(since) >= request.offline_ms
                {
                    response.devices.push(listed);
                }
            }
            Ok(response)
        })
        .await
    }
}

/// The combined knowledge of the broker nodes and the message log.
pub(super) struct Presence {
    pub(super) is_connected: bool,
    pub(super) last_disconnect: Option<v1::LastDisconnect>,
}

impl Presence {
    /// The nodes learn of a disconnect first, so the log decides who is connected only if a node is `missing`.
    pub(super) fn new(
        device: Option<&Device>,
        report: &v1::ClientReport,
        stored: log::DevicePresence,
        missing: &[String],
    ) -> Presence {
        let logged = stored.last_disconnect.map(|last| v1::LastDisconnect {
            typed_cause: last.cause.map(Into::into),
            time_ms: last.time,
            reason: last.reason,
            detail: last.detail,
        });
        // An earlier disconnect is that of a deleted device with the same name.
        let last = logged.into_iter().chain(report.last_disconnect.clone()).max_by_key(|last| last.time_ms);
        Presence {
            is_connected: report.connections_count > 0 || (stored.is_connected && !missing.is_empty()),
            last_disconnect: last.filter(|last| device.is_none_or(|device| device.created.0 <= last.time_ms)),
        }
    }
}

fn wanted_presences(request: &v1::ListPresenceRequest) -> Result<&'static [&'static str], Error> {
    match (request.presence.as_str(), request.offline_ms) {
        ("", 0) => Ok(&["online", "offline", "never"]),
        ("online", 0) => Ok(&["online"]),
        ("" | "offline", _) => Ok(&["offline", "never"]),
        ("never", _) => Ok(&["never"]),
        ("online", _) => Err(Error::invalid("presence", "online", "leave out the time offline")),
        (other, _) => Err(Error::invalid("presence", other, "use online, offline or never")),
    }
}

fn describe(reader: &dyn Reader, device: &Device, presence: Presence) -> Result<v1::DevicePresence, Error> {
    let (presence, last_disconnect) = match presence {
        Presence { is_connected: true, .. } => ("online", None),
        Presence { last_disconnect: Some(last), .. } => ("offline", Some(last)),
        _ => last_use(reader, device)?.map_or(("never", None), |time_ms| {
            (
                "offline",
                Some(v1::LastDisconnect { time_ms, reason: "unknown".to_owned(), ..Default::default() }),
            )
        }),
    };
    Ok(v1::DevicePresence { device: Some(device.into()), presence: presence.to_owned(), last_disconnect })
}

fn last_use(reader: &dyn Reader, device: &Device) -> Result<Option<u64>, Error> {
    let selector = Selector::Device { tenant: device.tenant.clone(), name: device.name.clone() };
    let SelectorMatches::Credentials { credentials, .. } = query::select(reader, &selector)? else {
        return Ok(None);
    };
    Ok(credentials.iter().filter_map(DeviceCredential::last_used).max().map(|time| time.0))
}
