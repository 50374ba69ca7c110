//! The `Enrolment` service, through which broker nodes relay the certificate requests of devices.

use revoq_operations::NodeOperations;
use revoq_proto::v1;
use revoq_proto::v1::enrolment_server::Enrolment;
use revoq_replica::peers::caller;
use tonic::{Request, Response, Status, async_trait};

pub(super) struct EnrolmentService(pub(super) NodeOperations);

#[async_trait]
impl Enrolment for EnrolmentService {
    async fn enrol(
        &self,
        request: Request<v1::EnrolRequest>,
    ) -> Result<Response<v1::EnrolmentCertificates>, Status> {
        let caller = caller(&request);
        let request = request.into_inner();
        Ok(Response::new(self.0.enrol(&caller, request).await?))
    }

    async fn issuers(
        &self,
        request: Request<v1::RenewalTenant>,
    ) -> Result<Response<v1::EnrolmentCertificates>, Status> {
        Ok(Response::new(self.0.renewal_issuers(request.get_ref()).await?))
    }
}
