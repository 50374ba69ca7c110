//! Queries about tenants and devices.

use std::collections::BTreeMap;

use revoq_credentials::ids::PageToken;
use revoq_credentials::{Device, DeviceName, Label, LabelKey, State, Status, Tenant, TenantName};
use revoq_rows::{ReadError, Reader, decode_row};

use super::keys;
use super::rows::TenantRowCounts;
use crate::keys::table;
use crate::limits::PAGE_SIZE_MAX;
use crate::read::{Page, page, row, rows};

/// A tenant's row counts.
pub fn tenant_counts(reader: &dyn Reader, name: &TenantName) -> Result<TenantRowCounts, ReadError> {
    Ok(row(reader, &keys::tenant_counts(name))?.unwrap_or_default())
}

/// A tenant that is not deleted.
pub fn tenant(reader: &dyn Reader, name: &TenantName) -> Result<Option<Tenant>, ReadError> {
    let tenant: Option<Tenant> = row(reader, &keys::tenant(name))?;
    Ok(tenant.filter(|tenant| tenant.status.state != State::Deleted))
}

/// The tenants that are not deleted, by name.
pub fn list_tenants(
    reader: &dyn Reader,
    size: usize,
    token: Option<&PageToken>,
) -> Result<Page<Tenant>, ReadError> {
    page::list(reader, table(keys::TENANTS), size, token, |key, bytes| {
        let tenant: Tenant = decode_row(key, bytes)?;
        Ok((tenant.status.state != State::Deleted).then_some(tenant))
    })
}

/// The status of a credential's device. If the device is deleted, so is the credential, and the status does
/// not matter.
pub(crate) fn device_status(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &DeviceName,
) -> Result<Status, ReadError> {
    Ok(device(reader, tenant, name)?.map_or(Status::ACTIVE, |device| device.status))
}

/// Looks up a device.
pub fn device(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &DeviceName,
) -> Result<Option<Device>, ReadError> {
    row(reader, &keys::device(tenant, name))
}

/// The devices of a tenant by name, optionally filtered by label.
pub fn list_devices(
    reader: &dyn Reader,
    tenant: &TenantName,
    label: Option<&Label>,
    size: usize,
    token: Option<&PageToken>,
) -> Result<Page<Device>, ReadError> {
    let Some(Label { key, value }) = label else {
        return page::list(reader, keys::devices(tenant), size, token, |key, bytes| {
            decode_row(key, bytes).map(Some)
        });
    };
    let prefix = keys::labelled(tenant, key, value);
    page::list(reader, prefix, size, token, |_, bytes| {
        let name: DeviceName = decode_row(b"la", bytes)?;
        device(reader, tenant, &name)
    })
}

/// The names of the devices that have a label, with any value.
pub fn devices_with_label_key(
    reader: &dyn Reader,
    tenant: &TenantName,
    key: &LabelKey,
) -> Result<Vec<DeviceName>, ReadError> {
    rows(reader, keys::with_label_key(tenant, key), usize::MAX)
}

/// The first devices whose names start with a prefix.
pub fn devices_named(
    reader: &dyn Reader,
    tenant: &TenantName,
    beginning: &str,
    limit: usize,
) -> Result<Vec<Device>, ReadError> {
    rows(reader, keys::devices_named(tenant, beginning), limit)
}

/// The order of a list of devices. Names decide a tie.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeviceOrder {
    /// By name.
    Name,
    /// By name, descending.
    NameDescending,
    /// The latest creation first.
    Newest,
    /// The earliest creation first.
    Oldest,
    /// Denied devices first.
    State,
}

impl DeviceOrder {
    /// Returns bytes that sort in this order.
    fn position(self, device: &Device) -> Vec<u8> {
        let name = device.name.as_str().bytes().chain([0]);
        let rank = match self {
            Self::Name => return name.collect(),
            Self::NameDescending => return name.map(|byte| !byte).collect(),
            Self::Newest => !device.created.0,
            Self::Oldest => device.created.0,
            Self::State => !(device.status.state as u64),
        };
        rank.to_be_bytes().into_iter().chain(name).collect()
    }
}

/// Selects and sorts devices.
#[derive(Debug, Clone, Copy)]
pub struct DeviceSearch<'a> {
    /// A part of the name, in any case.
    pub text: &'a str,
    /// A label that the devices have.
    pub label: Option<&'a Label>,
    /// The state of the devices.
    pub state: Option<State>,
    /// Only the devices with these names.
    pub among: Option<&'a [DeviceName]>,
    /// The order.
    pub order: DeviceOrder,
}

impl DeviceSearch<'_> {
    /// Examines the next batch of the tenant's devices, and returns those that match.
    pub fn next_matches(
        &self,
        reader: &dyn Reader,
        tenant: &TenantName,
        token: Option<&PageToken>,
    ) -> Result<Page<Device>, ReadError> {
        let mut batch = match self.among {
            Some(names) => {
                let found = names.iter().filter_map(|name| device(reader, tenant, name).transpose());
                Page { items: found.collect::<Result<_, _>>()?, next: None }
            }
            None => list_devices(reader, tenant, self.label, PAGE_SIZE_MAX, token)?,
        };
        let text = self.text.to_lowercase();
        batch.items.retain(|device| {
            self.state.is_none_or(|state| device.status.state == state)
                && self.label.is_none_or(|Label { key, value }| device.labels.get(key) == Some(value))
                && device.name.as_str().to_lowercase().contains(text.as_str())
        });
        Ok(batch)
    }
}

/// A full page of the matching devices. There is no index, so this may read all devices of the tenant. It keeps
/// only one page in memory.
pub fn search_devices(
    reader: &dyn Reader,
    tenant: &TenantName,
    search: DeviceSearch<'_>,
    size: usize,
    token: Option<&PageToken>,
) -> Result<Page<Device>, ReadError> {
    let mut first = BTreeMap::new();
    let mut has_more = false;
    let mut scanned: Option<PageToken> = None;
    loop {
        let batch = search.next_matches(reader, tenant, scanned.as_ref())?;
        for device in batch.items {
            let position = search.order.position(&device);
            if token.is_none_or(|after| position > after.0) {
                first.insert(position, device);
            }
            if first.len() > size {
                first.pop_last();
                has_more = true;
            }
        }
        scanned = batch.next;
        if scanned.is_none() || (has_more && search.order == DeviceOrder::Name) {
            let next = first.last_key_value().filter(|_| has_more).map(|(last, _)| PageToken(last.clone()));
            return Ok(Page { items: first.into_values().collect(), next });
        }
    }
}
