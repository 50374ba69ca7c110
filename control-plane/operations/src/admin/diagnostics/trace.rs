//! Live traces.

use std::time::Duration;

use revoq_api::{AdminAction, ResponseStream};
use revoq_credentials::policy::AddressRange;
use revoq_credentials::settings::format_duration;
use revoq_credentials::{MessageAccess, Selector, TenantName};
use revoq_proto::convert::ConvertError;
use revoq_proto::diagnostics::ClientKey;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::counts::LimitKind;
use revoq_replica::diagnostics::trace;
use revoq_rows::Reader;
use revoq_state::query;

use super::{existing_device, keys_of};
use crate::admin::AdminOperations;

const DURATION_DEFAULT: Duration = Duration::from_secs(5 * 60);

impl AdminOperations {
    /// The stream ends early if the caller loses access.
    pub(crate) async fn trace(
        &self,
        mut request: v1::TraceRequest,
    ) -> Result<ResponseStream<v1::TraceUpdate>, Error> {
        let (permit, tenant, reader) = self.read_visible(AdminAction::Trace, &request.tenant).await?;
        let duration = match (request.duration_ms, Duration::from_millis(request.duration_ms)) {
            (0, _) => DURATION_DEFAULT,
            (1..=3_600_000, duration) => duration,
            (_, duration) => {
                return Err(Error::invalid("duration", format_duration(duration), "use at most 1h"));
            }
        };
        let (keys, subject, target) = select(&reader, tenant.as_ref(), &request)?;
        let slot = self
            .traces
            .acquire(self.caller().bound_to())
            .inspect_err(|_| self.state.counts.limit(LimitKind::Traces, 1))?;
        let detail = format!("{target}for {}", format_duration(duration));
        self.audit(permit, "client.trace", subject, tenant.as_ref(), detail).await?;
        let access = self.access.clone();
        let caller = self.caller().clone();
        let state = self.state.clone();
        request.tenant = tenant.as_ref().map_or_default(ToString::to_string);
        let check = Box::new(move || {
            access.recheck(&caller)?;
            let reader = state.stale_read()?;
            let message_access = match &tenant {
                Some(tenant) => query::message_access(&reader, Some(tenant))?,
                None => query::strictest_message_access(&reader)?,
            };
            Ok(message_access == MessageAccess::Allow)
        });
        let query =
            v1::inquiry::Trace { request: Some(request), keys: ClientKey::join(keys), ..Default::default() };
        Ok(ResponseStream::new(trace::start(&self.brokers, query, slot, duration, check)))
    }
}

/// Returns the keys to trace, and the subject and the start of the detail for the audit entry.
fn select(
    reader: &dyn Reader,
    tenant: Option<&TenantName>,
    request: &v1::TraceRequest,
) -> Result<(Vec<ClientKey>, String, String), Error> {
    let scope = tenant.map_or_else(|| "cluster".to_owned(), |tenant| format!("tenant {tenant}"));
    match [&request.device, &request.client_id, &request.address].map(String::as_str) {
        ["", "", ""] => Err(ConvertError::missing("device, client_id or address").into()),
        [name, "", ""] => {
            let device = existing_device(reader, tenant.ok_or(ConvertError::missing("tenant"))?, name)?;
            let keys = keys_of(reader, &device)?;
            Ok((
                keys,
                Selector::Device { tenant: device.tenant, name: device.name }.to_string(),
                String::new(),
            ))
        }
        ["", id, ""] if id.len() > u16::MAX.into() => {
            Err(Error::invalid("client_id", id, "at most 65,535 bytes"))
        }
        ["", id, ""] => Ok((Vec::new(), scope, format!("of client {id}, "))),
        ["", "", address] => match address.parse::<AddressRange>() {
            Ok(range) => Ok((Vec::new(), scope, format!("of address {range}, "))),
            Err(remedy) => Err(Error::invalid("address", address, remedy)),
        },
        [_, id, _] => Err(Error::invalid("client_id", id, "give only one of device, client_id and address")),
    }
}
