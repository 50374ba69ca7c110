//! Devices.

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::limits::LABELS_PER_DEVICE_MAX;
use revoq_credentials::{
    Certificate, Device, DeviceName, LabelKey, LabelValue, Labels, Millis, Operation, Password, Revision,
    Status, TenantName, Token, query,
};
use revoq_replica::Error;

use super::{
    AdminOperations, PageRequest, ResultPage, WithInheritedDenial, effective_state, ensure_tenant_exists,
    pages,
};
use crate::access::AccessTarget;

/// A device with its credentials.
pub(crate) struct DeviceWithCredentials {
    pub(crate) device: Device,
    pub(crate) certificates: Vec<WithInheritedDenial<Certificate>>,
    pub(crate) passwords: Vec<WithInheritedDenial<Password>>,
    pub(crate) tokens: Vec<WithInheritedDenial<Token>>,
    pub(crate) revision: Revision,
}

impl AdminOperations {
    pub(crate) async fn create_device(
        &self,
        caller: &AuthenticatedCaller,
        tenant: TenantName,
        name: DeviceName,
        labels: Labels,
    ) -> Result<(Device, Revision), Error> {
        let permit =
            self.access.permit_on(caller, AdminAction::CreateDevice, AccessTarget::Tenant(&tenant))?;
        let created: Millis = self.now();
        let device =
            Device { tenant, name, labels, status: Status::ACTIVE, created, certificates: 0, made_by: None };
        let Device { tenant, name, labels, .. } = device.clone();
        let outcome =
            self.change_idempotently(permit, Operation::CreateDevice { tenant, name, labels }).await?;
        Ok((device, outcome.revision))
    }

    pub(crate) async fn set_labels(
        &self,
        caller: &AuthenticatedCaller,
        (tenant, name): (TenantName, DeviceName),
        set: Labels,
        remove: Vec<LabelKey>,
    ) -> Result<Revision, Error> {
        let permit = self.access.permit_on(caller, AdminAction::SetLabels, AccessTarget::Tenant(&tenant))?;
        if set.is_empty() && remove.is_empty() {
            return Err(Error::invalid("set", "", "name a label to set or to remove"));
        }
        if remove.len() > LABELS_PER_DEVICE_MAX {
            let remedy = format!("name at most {LABELS_PER_DEVICE_MAX} keys");
            return Err(Error::invalid("remove", format!("{} keys", remove.len()), remedy));
        }
        Ok(self
            .change_idempotently(permit, Operation::SetLabels { tenant, name, set, remove })
            .await?
            .revision)
    }

    pub(crate) async fn list_devices(
        &self,
        caller: &AuthenticatedCaller,
        tenant: &TenantName,
        label: Option<&(LabelKey, LabelValue)>,
        paging: &PageRequest,
    ) -> Result<ResultPage<Device>, Error> {
        let reader = self
            .read(self.access.permit_on(caller, AdminAction::ListDevices, AccessTarget::Tenant(tenant))?)
            .await?;
        ensure_tenant_exists(&reader, tenant)?;
        let label = label.map(|(key, value)| (key, value));
        let read = |rows| query::list_devices(&reader, tenant, label, rows, paging.token.as_ref());
        Ok(ResultPage::of(pages::read_page(paging.rows, read)?, reader.applied()))
    }

    /// Returns up to `limit` devices whose names start with `prefix`.
    pub(crate) async fn find_devices(
        &self,
        caller: &AuthenticatedCaller,
        tenant: &TenantName,
        prefix: &str,
        limit: usize,
    ) -> Result<Vec<Device>, Error> {
        let reader = self
            .read(self.access.permit_on(caller, AdminAction::ListDevices, AccessTarget::Tenant(tenant))?)
            .await?;
        Ok(query::devices_named(&reader, tenant, prefix, limit)?)
    }

    /// Returns a device with its credentials. Certificates beyond the response size limit are returned
    /// without their DER.
    pub(crate) async fn show_device(
        &self,
        caller: &AuthenticatedCaller,
        tenant: &TenantName,
        name: &DeviceName,
    ) -> Result<DeviceWithCredentials, Error> {
        let reader = self
            .read(self.access.permit_on(caller, AdminAction::ShowDevice, AccessTarget::Tenant(tenant))?)
            .await?;
        let device = query::device(&reader, tenant, name)?
            .ok_or_else(|| Error::NotFound { what: "device", value: format!("{tenant}/{name}") })?;
        let mut certificates = query::certificates_of_device(&reader, tenant, name)?;
        pages::shorten(&mut certificates, |certificate| certificate.der.clear());
        let mut admissions = query::AdmissionEvaluator::new(&reader)?;
        let certificates = certificates
            .into_iter()
            .map(|certificate| effective_state::certificate(&reader, &mut admissions, certificate));
        let passwords = query::passwords_of_device(&reader, tenant, name)?;
        let passwords = passwords.into_iter().map(|password| effective_state::password(&reader, password));
        let tokens = query::tokens_of_device(&reader, tenant, name)?;
        let tokens = tokens.into_iter().map(|token| effective_state::token(&reader, token));
        Ok(DeviceWithCredentials {
            device,
            certificates: certificates.collect::<Result<_, _>>()?,
            passwords: passwords.collect::<Result<_, _>>()?,
            tokens: tokens.collect::<Result<_, _>>()?,
            revision: Revision(reader.applied()),
        })
    }
}
