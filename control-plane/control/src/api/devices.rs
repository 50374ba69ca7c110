//! Devices.

use revoq_proto::convert::values::label;
use revoq_proto::convert::{labels, parse};
use revoq_proto::v1;
use revoq_proto::v1::devices_server::Devices;
use tonic::{Request, Response, Status, async_trait};

use super::{
    GrpcApi, certificates, next_page_token, page_request, passwords, respond, tokens, unpack_request,
};

#[async_trait]
impl Devices for GrpcApi {
    async fn create(
        &self,
        request: Request<v1::CreateDeviceRequest>,
    ) -> Result<Response<v1::CreateDeviceResponse>, Status> {
        let (caller, request) = unpack_request(request);
        respond(async {
            let tenant = parse("tenant", &request.tenant)?;
            let (name, labels) = (request.name.parse()?, labels("labels", &request.labels)?);
            let (device, revision) = self.operations.create_device(&caller, tenant, name, labels).await?;
            Ok(v1::CreateDeviceResponse { device: Some(v1::Device::from(&device)), revision: revision.0 })
        })
        .await
    }

    async fn list(
        &self,
        request: Request<v1::ListDevicesRequest>,
    ) -> Result<Response<v1::ListDevicesResponse>, Status> {
        let (caller, request) = unpack_request(request);
        respond(async {
            let tenant = parse("tenant", &request.tenant)?;
            let label = request.label.as_ref().map(label).transpose()?;
            let paging = page_request(request.page_size, &request.page_token)?;
            let listed = self.operations.list_devices(&caller, &tenant, label.as_ref(), &paging).await?;
            Ok(v1::ListDevicesResponse {
                devices: listed.items.iter().map(Into::into).collect(),
                next_page_token: next_page_token(listed.next),
                revision: listed.revision.0,
            })
        })
        .await
    }

    async fn show(
        &self,
        request: Request<v1::DeviceName>,
    ) -> Result<Response<v1::ShowDeviceResponse>, Status> {
        let (caller, request) = unpack_request(request);
        respond(async {
            let (tenant, name) = (parse("tenant", &request.tenant)?, request.name.parse()?);
            let shown = self.operations.show_device(&caller, &tenant, &name).await?;
            Ok(v1::ShowDeviceResponse {
                device: Some(v1::Device::from(&shown.device)),
                certificates: shown.certificates.into_iter().map(certificates::effective).collect(),
                passwords: shown.passwords.into_iter().map(passwords::effective).collect(),
                tokens: shown.tokens.into_iter().map(tokens::effective).collect(),
                revision: shown.revision.0,
            })
        })
        .await
    }
}
