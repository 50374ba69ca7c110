//! Devices.

use revoq_api::AdminAction;
use revoq_credentials::limits::LABELS_PER_DEVICE_MAX;
use revoq_credentials::{Device, Status, TenantName};
use revoq_proto::convert::values::optional_label;
use revoq_proto::convert::{labels, parse};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_state::query::{DeviceOrder, DeviceSearch};
use revoq_state::{Operation, query};

use crate::admin::cancellation::CancellableReader;
use crate::admin::pages::{self, next_page_token};
use crate::admin::revocation::effective_state;
use crate::admin::{AdminOperations, PageRequest, changed};

impl AdminOperations {
    pub(crate) async fn create_device(
        &self,
        request: v1::CreateDeviceRequest,
    ) -> Result<v1::CreateDeviceResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let name = request.name.parse()?;
        let labels = labels("labels", &request.labels)?;
        let permit = self.permit_in(AdminAction::CreateDevice, &tenant)?;
        let created = self.now();
        let device =
            Device { tenant, name, labels, status: Status::ACTIVE, created, certificates: 0, made_by: None };
        let Device { tenant, name, labels, .. } = device.clone();
        let outcome =
            self.change_idempotently(permit, Operation::CreateDevice { tenant, name, labels }).await?;
        Ok(v1::CreateDeviceResponse { device: Some((&device).into()), revision: outcome.revision.0 })
    }

    pub(crate) async fn set_labels(
        &self,
        request: v1::SetLabelsRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let name = request.name.parse()?;
        let remove = request.remove.iter().map(|key| parse("remove", key)).collect::<Result<Vec<_>, _>>()?;
        let set = labels("set", &request.set)?;
        let permit = self.permit_in(AdminAction::SetLabels, &tenant)?;
        if set.is_empty() && remove.is_empty() {
            return Err(Error::invalid("set", "{}", "name a label to set or to remove"));
        }
        if remove.len() > LABELS_PER_DEVICE_MAX {
            let remedy = format!("name at most {LABELS_PER_DEVICE_MAX} keys");
            return Err(Error::invalid("remove", format!("{} keys", remove.len()), remedy));
        }
        let operation = Operation::SetLabels { tenant, name, set, remove };
        self.change_idempotently(permit, operation).await.map(changed)
    }

    pub(crate) async fn list_devices(
        &self,
        request: v1::ListDevicesRequest,
    ) -> Result<v1::ListDevicesResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let label = optional_label(request.label.as_ref())?;
        let paging = PageRequest::parse(request.page_size, &request.page_token)?;
        let reader = self.read_existing_tenant(AdminAction::ListDevices, &tenant).await?;
        let read = |rows| query::list_devices(&reader, &tenant, label.as_ref(), rows, paging.token.as_ref());
        let page = pages::read_page(paging.rows, read)?;
        let devices = page.items.iter().map(Into::into).collect();
        Ok(v1::ListDevicesResponse {
            devices,
            next_page_token: next_page_token(page.next),
            revision: reader.applied(),
        })
    }

    /// Returns up to `limit` devices whose names contain `text`. Those that start with it come first.
    pub(crate) async fn find_devices(
        &self,
        tenant: &TenantName,
        text: &str,
        limit: usize,
    ) -> Result<Vec<Device>, Error> {
        let reader = self.read_in(AdminAction::ListDevices, tenant).await?;
        let mut found = query::devices_named(&reader, tenant, text, limit)?;
        if found.len() == limit || matches!(found.as_slice(), [only] if only.name.as_str() == text) {
            return Ok(found);
        }
        let tenant = tenant.clone();
        let text = text.to_owned();
        let (reader, _cancel_on_drop) = CancellableReader::new(reader);
        run_blocking(move || {
            let search =
                DeviceSearch { text: &text, label: None, state: None, among: None, order: DeviceOrder::Name };
            let others = query::search_devices(&reader, &tenant, search, limit, None)?.items;
            found
                .extend(others.into_iter().filter(|device| !device.name.as_str().starts_with(text.as_str())));
            found.truncate(limit);
            Ok(found)
        })
        .await
    }

    /// Returns a device with its credentials. Certificates beyond the response size limit are returned
    /// without their DER.
    pub(crate) async fn show_device(&self, request: v1::DeviceName) -> Result<v1::ShowDeviceResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let name = request.name.parse()?;
        let reader = self.read_in(AdminAction::ShowDevice, &tenant).await?;
        let device = query::device(&reader, &tenant, &name)?
            .ok_or_else(|| Error::NotFound { what: "device".into(), value: format!("{tenant}/{name}") })?;
        let mut certificates = query::certificates_of_device(&reader, &tenant, &name)?;
        pages::shorten(&mut certificates, |certificate| certificate.der.clear());
        let mut admissions = query::AdmissionEvaluator::new(&reader)?;
        let certificates = certificates
            .into_iter()
            .map(|certificate| effective_state::certificate(&reader, &mut admissions, certificate));
        let passwords = query::passwords_of_device(&reader, &tenant, &name)?;
        let passwords = passwords.into_iter().map(|password| effective_state::password(&reader, password));
        let tokens = query::tokens_of_device(&reader, &tenant, &name)?;
        let tokens = tokens.into_iter().map(|token| effective_state::token(&reader, token));
        Ok(v1::ShowDeviceResponse {
            device: Some((&device).into()),
            certificates: certificates.map(|one| one.map(Into::into)).collect::<Result<_, _>>()?,
            passwords: passwords.map(|one| one.map(Into::into)).collect::<Result<_, _>>()?,
            tokens: tokens.map(|one| one.map(Into::into)).collect::<Result<_, _>>()?,
            revision: reader.applied(),
        })
    }
}
