//! Devices.

use revoq_api::AuthenticatedCaller;
use revoq_proto::convert::values::label;
use revoq_proto::convert::{labels, parse};
use revoq_proto::v1;
use revoq_replica::Error;

use super::{Handlers, certificates, changed, next_page_token, page_request, passwords, tokens};

impl Handlers {
    pub(super) async fn create_device(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::CreateDeviceRequest,
    ) -> Result<v1::CreateDeviceResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let (name, labels) = (request.name.parse()?, labels("labels", &request.labels)?);
        let (device, revision) = self.operations.create_device(caller, tenant, name, labels).await?;
        Ok(v1::CreateDeviceResponse { device: Some(v1::Device::from(&device)), revision: revision.0 })
    }

    pub(super) async fn set_labels(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::SetLabelsRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        let device = (parse("tenant", &request.tenant)?, request.name.parse()?);
        let remove = request.remove.iter().map(|key| parse("remove", key)).collect::<Result<_, _>>()?;
        Ok(changed(self.operations.set_labels(caller, device, labels("set", &request.set)?, remove).await?))
    }

    pub(super) async fn list_devices(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ListDevicesRequest,
    ) -> Result<v1::ListDevicesResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let label = request.label.as_ref().map(label).transpose()?;
        let paging = page_request(request.page_size, &request.page_token)?;
        let listed = self.operations.list_devices(caller, &tenant, label.as_ref(), &paging).await?;
        Ok(v1::ListDevicesResponse {
            devices: listed.items.iter().map(Into::into).collect(),
            next_page_token: next_page_token(listed.next),
            revision: listed.revision.0,
        })
    }

    pub(super) async fn show_device(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::DeviceName,
    ) -> Result<v1::ShowDeviceResponse, Error> {
        let (tenant, name) = (parse("tenant", &request.tenant)?, request.name.parse()?);
        let shown = self.operations.show_device(caller, &tenant, &name).await?;
        Ok(v1::ShowDeviceResponse {
            device: Some(v1::Device::from(&shown.device)),
            certificates: shown.certificates.into_iter().map(certificates::effective).collect(),
            passwords: shown.passwords.into_iter().map(passwords::effective).collect(),
            tokens: shown.tokens.into_iter().map(tokens::effective).collect(),
            revision: shown.revision.0,
        })
    }
}
