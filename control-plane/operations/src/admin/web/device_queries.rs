//! The queries of the console's device and credential pages.

use std::collections::BTreeMap;

use async_trait::async_trait;
use revoq_api::{AdminAction, ApiError, AuthenticatedCaller, DeviceQueries, OnlineDevices};
use revoq_credentials::ids::IdentifierQuery;
use revoq_credentials::{DeviceCredential, DeviceName, Fingerprint, Selector, TenantName};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_replica::brokers::sessions::SessionFilter;
use revoq_rows::Reader;
use revoq_state::query::{self, search};

use crate::admin::AdminOperations;

/// The number of sessions requested at once.
const SESSIONS_PER_QUERY: u32 = 500;

#[async_trait]
impl DeviceQueries for AdminOperations {
    async fn online_devices(
        &self,
        caller: &AuthenticatedCaller,
        tenant: TenantName,
        names: Vec<DeviceName>,
    ) -> Result<OnlineDevices, ApiError> {
        let reader = self.read_in(caller, AdminAction::ListSessions, &tenant).await?;
        let mut undecided = run_blocking(move || fingerprints(&reader, &tenant, names)).await?;
        let mut online = OnlineDevices::default();
        // Devices with many sessions can fill a response, so the query is repeated without them.
        loop {
            let filter = SessionFilter::Credentials(undecided.values().flatten().copied().collect());
            let listed = self.brokers.list_sessions(filter, SESSIONS_PER_QUERY).await;
            let (is_whole, before) = (listed.total <= listed.sessions.len() as u64, undecided.len());
            let devices = listed.sessions.into_iter().map(|session| session.device);
            online.names.extend(devices.filter(|device| undecided.remove(device).is_some()));
            if is_whole || undecided.len() == before {
                online.is_complete = is_whole && listed.missing.is_empty();
                return Ok(online);
            }
        }
    }

    async fn find_credentials(
        &self,
        caller: &AuthenticatedCaller,
        query: IdentifierQuery,
        limit: usize,
    ) -> Result<Vec<DeviceCredential>, ApiError> {
        let permit = self.access.permit(caller, AdminAction::ShowCertificate)?;
        let (reader, tenant) = (self.read(permit).await?, permit.tenant().cloned());
        Ok(run_blocking(move || Ok(search::credentials(&reader, tenant.as_ref(), &query, limit)?)).await?)
    }

    async fn listeners(
        &self,
        caller: &AuthenticatedCaller,
        tenant: &TenantName,
    ) -> Result<Vec<v1::MqttListener>, ApiError> {
        self.access.permit_in(caller, AdminAction::ShowDevice, tenant)?;
        let mut listeners = self.brokers.listeners().await;
        listeners.retain(|listener| listener.tenant.is_empty() || listener.tenant == tenant.as_str());
        Ok(listeners)
    }
}

/// Returns the fingerprints of each device's credentials. Devices that do not exist are omitted.
fn fingerprints(
    reader: &dyn Reader,
    tenant: &TenantName,
    names: Vec<DeviceName>,
) -> Result<BTreeMap<String, Vec<Fingerprint>>, Error> {
    let mut all = BTreeMap::new();
    for name in names {
        if query::device(reader, tenant, &name)?.is_some() {
            let (key, selector) = (name.to_string(), Selector::Device { tenant: tenant.clone(), name });
            all.insert(key, query::select(reader, &selector)?.fingerprints());
        }
    }
    Ok(all)
}
