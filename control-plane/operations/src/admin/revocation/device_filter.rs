//! Lists the devices that match a filter, page by page.

use std::collections::BTreeSet;

use revoq_credentials::ids::PageToken;
use revoq_credentials::limits::PAGE_SIZE_MAX;
use revoq_credentials::{Device, DeviceName, TenantName};
use revoq_proto::convert::parse;
use revoq_proto::convert::values::optional_label;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_state::query::{self, Page};

use crate::access::AuthorizationProof;
use crate::admin::{AdminOperations, PageRequest, pages};

/// Refuses a filter that would select every device by omission, or that has a part without effect.
pub(super) fn check(filter: &v1::DeviceFilter) -> Result<(), Error> {
    let conditions = v1::DeviceFilter { names: Vec::new(), all: false, ..filter.clone() };
    let kinds = [!filter.names.is_empty(), filter.all, conditions != v1::DeviceFilter::default()];
    match kinds.into_iter().filter(|is_given| *is_given).count() {
        1 => Ok(()),
        count => {
            let value = if count == 0 { "empty" } else { "mixed" };
            Err(Error::invalid("filter", value, "give either names, or all, or at least one condition"))
        }
    }
}

impl AdminOperations {
    /// Returns the next matching devices. A page may be empty although more follow.
    pub(super) async fn matching_devices(
        &self,
        permit: AuthorizationProof<'_>,
        tenant: &TenantName,
        filter: &v1::DeviceFilter,
        token: Option<PageToken>,
    ) -> Result<Page<Device>, Error> {
        let mut page = if !filter.names.is_empty() {
            self.check_entry_count(filter.names.len())?;
            let names = filter.names.iter().map(|name| parse("names", name)).collect::<Result<_, _>>()?;
            Page { items: self.devices_named(permit, tenant, names).await?, next: None }
        } else if filter.presence.is_empty() && filter.offline_ms == 0 {
            let reader = self.read(permit).await?;
            let tenant = tenant.clone();
            let label = optional_label(filter.label.as_ref())?;
            run_blocking(move || {
                Ok(query::list_devices(&reader, &tenant, label.as_ref(), PAGE_SIZE_MAX, token.as_ref())?)
            })
            .await?
        } else {
            Box::pin(self.devices_by_presence(permit, tenant, filter, token)).await?
        };
        let state = pages::optional_state(filter.state)?;
        let text = filter.name_contains.to_lowercase();
        page.items.retain(|device| {
            state.is_none_or(|state| device.status.state == state)
                && device.name.as_str().to_lowercase().contains(&text)
        });
        Ok(page)
    }

    async fn devices_by_presence(
        &self,
        permit: AuthorizationProof<'_>,
        tenant: &TenantName,
        filter: &v1::DeviceFilter,
        token: Option<PageToken>,
    ) -> Result<Page<Device>, Error> {
        let request = v1::ListPresenceRequest {
            tenant: tenant.to_string(),
            label: filter.label.clone(),
            state: filter.state,
            presence: filter.presence.clone(),
            offline_ms: filter.offline_ms,
            page_size: u32::try_from(PAGE_SIZE_MAX).expect("a thousand"),
            page_token: pages::next_page_token(token),
        };
        let found = self.list_presence(request).await?;
        if found.is_log_missing && !found.missing.is_empty() {
            return Err(Error::Precondition(format!(
                "presence is unknown, because neither the message log nor these broker nodes respond: {}; select \
                 the devices by another condition",
                found.missing.join(", ")
            )));
        }
        let names = found.devices.iter().filter_map(|one| Some(parse("name", &one.device.as_ref()?.name)));
        let items = self.devices_named(permit, tenant, names.collect::<Result<_, _>>()?).await?;
        Ok(Page { items, next: PageRequest::parse(0, &found.next_page_token)?.token })
    }

    async fn devices_named(
        &self,
        permit: AuthorizationProof<'_>,
        tenant: &TenantName,
        names: BTreeSet<DeviceName>,
    ) -> Result<Vec<Device>, Error> {
        let reader = self.read(permit).await?;
        let tenant = tenant.clone();
        run_blocking(move || {
            let find = |name| {
                query::device(&reader, &tenant, name)?.ok_or_else(|| Error::NotFound {
                    what: "device".into(),
                    value: format!("{tenant}/{name}"),
                })
            };
            names.iter().map(find).collect()
        })
        .await
    }
}
