//! Devices.

use revoq_credentials::{
    Certificate, Device, DeviceName, LabelKey, LabelValue, Labels, Millis, Operation, Password, Revision,
    Status, TenantName, Token, query,
};

use super::{Operations, Part, PartOf, Seen, found_tenant, pages, seen};
use crate::access::{Action, Caller, Reach};
use crate::error::Error;

/// A device with its credentials.
pub(crate) struct ShownDevice {
    pub(crate) device: Device,
    pub(crate) certificates: Vec<Seen<Certificate>>,
    pub(crate) passwords: Vec<Seen<Password>>,
    pub(crate) tokens: Vec<Seen<Token>>,
    pub(crate) revision: Revision,
}

impl Operations {
    pub(crate) async fn create_device(
        &self,
        caller: &Caller,
        tenant: TenantName,
        name: DeviceName,
        labels: Labels,
    ) -> Result<(Device, Revision), Error> {
        let permit = self.access.permit(caller, Action::CreateDevice, Reach::Tenant(&tenant))?;
        let created: Millis = self.now();
        let device =
            Device { tenant, name, labels, status: Status::ACTIVE, created, certificates: 0, made_by: None };
        let Device { tenant, name, labels, .. } = device.clone();
        let outcome = self.fulfil(permit, Operation::CreateDevice { tenant, name, labels }).await?;
        Ok((device, outcome.revision))
    }

    pub(crate) async fn list_devices(
        &self,
        caller: &Caller,
        tenant: &TenantName,
        label: Option<&(LabelKey, LabelValue)>,
        part: &Part,
    ) -> Result<PartOf<Device>, Error> {
        let reader =
            self.read(self.access.permit(caller, Action::ListDevices, Reach::Tenant(tenant))?).await?;
        found_tenant(&reader, tenant)?;
        let label = label.map(|(key, value)| (key, value));
        let read = |rows| query::list_devices(&reader, tenant, label, rows, part.token.as_ref());
        Ok(PartOf::of(pages::fit(part.rows, read)?, reader.applied()))
    }

    /// Returns up to `limit` devices whose names start with `prefix`.
    pub(crate) async fn find_devices(
        &self,
        caller: &Caller,
        tenant: &TenantName,
        beginning: &str,
        limit: usize,
    ) -> Result<Vec<Device>, Error> {
        let reader =
            self.read(self.access.permit(caller, Action::ListDevices, Reach::Tenant(tenant))?).await?;
        Ok(query::devices_named(&reader, tenant, beginning, limit)?)
    }

    /// Returns a device with its credentials. Certificates beyond the response size limit are returned
    /// without their DER.
    pub(crate) async fn show_device(
        &self,
        caller: &Caller,
        tenant: &TenantName,
        name: &DeviceName,
    ) -> Result<ShownDevice, Error> {
        let reader =
            self.read(self.access.permit(caller, Action::ShowDevice, Reach::Tenant(tenant))?).await?;
        let device = query::device(&reader, tenant, name)?
            .ok_or_else(|| Error::NotFound { what: "device", value: format!("{tenant}/{name}") })?;
        let mut certificates = query::certificates_of_device(&reader, tenant, name)?;
        pages::shorten(&mut certificates, |certificate| certificate.der.clear());
        let mut admissions = query::Admissions::new(&reader)?;
        let certificates = certificates
            .into_iter()
            .map(|certificate| seen::certificate(&reader, &mut admissions, certificate));
        let passwords = query::passwords_of_device(&reader, tenant, name)?;
        let passwords = passwords.into_iter().map(|password| seen::password(&reader, password));
        let tokens = query::tokens_of_device(&reader, tenant, name)?;
        let tokens = tokens.into_iter().map(|token| seen::token(&reader, token));
        Ok(ShownDevice {
            device,
            certificates: certificates.collect::<Result<_, _>>()?,
            passwords: passwords.collect::<Result<_, _>>()?,
            tokens: tokens.collect::<Result<_, _>>()?,
            revision: Revision(reader.applied()),
        })
    }
}
