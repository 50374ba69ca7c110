//! The `Lookups` service: batched credential lookups and usage reports of broker nodes.

use revoq_operations::NodeOperations;
use revoq_proto::v1;
use revoq_proto::v1::lookup_result::Found;
use revoq_proto::v1::lookups_server::Lookups;
use revoq_replica::Error;
use revoq_replica::peers::caller;
use tonic::{Request, Response, Status, async_trait};

pub(super) struct LookupService(pub(super) NodeOperations);

#[async_trait]
impl Lookups for LookupService {
    async fn find(
        &self,
        request: Request<v1::FindCredentialsRequest>,
    ) -> Result<Response<v1::LookupResults>, Status> {
        Ok(respond(self.0.find_credentials(request.into_inner().queries).await?, std::convert::identity))
    }

    async fn register(
        &self,
        request: Request<v1::FirstUsesRequest>,
    ) -> Result<Response<v1::LookupResults>, Status> {
        let caller = caller(&request);
        let request = request.into_inner();
        Ok(respond(self.0.register_on_first_use(&caller, request.chains).await?, Found::Certificate))
    }

    async fn verify_jwts(
        &self,
        request: Request<v1::JwtLoginsRequest>,
    ) -> Result<Response<v1::LookupResults>, Status> {
        let caller = caller(&request);
        let request = request.into_inner();
        Ok(respond(self.0.verify_jwts(&caller, request.logins).await?, Found::Jwt))
    }

    async fn record_usage(
        &self,
        request: Request<v1::RecordUsageRequest>,
    ) -> Result<Response<v1::RecordUsageResponse>, Status> {
        let unknown = self.0.record_usage(request.get_ref()).await?;
        let unknown = unknown.iter().map(|fingerprint| fingerprint.0.to_vec().into()).collect();
        Ok(Response::new(v1::RecordUsageResponse { unknown }))
    }
}

fn respond<T>(results: Vec<Result<T, Error>>, kind: fn(T) -> Found) -> Response<v1::LookupResults> {
    let results = results.into_iter().map(|result| match result.map_err(Status::from) {
        Ok(found) => v1::LookupResult { found: Some(kind(found)), ..Default::default() },
        Err(status) => v1::LookupResult {
            found: None,
            error_code: status.code().into(),
            error_message: status.message().to_owned(),
        },
    });
    Response::new(v1::LookupResults { results: results.collect() })
}
