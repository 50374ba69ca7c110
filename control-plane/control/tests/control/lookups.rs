//! Single lookups, as a broker node makes them in batches.

use revoq_proto::v1;
use revoq_proto::v1::credential_query::Query;
use revoq_proto::v1::lookup_result::Found;
use revoq_proto::v1::lookups_client::LookupsClient;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

pub(crate) struct SingleLookups(pub(crate) Channel);

impl SingleLookups {
    pub(crate) async fn look_up(
        &self,
        request: v1::LookUpRequest,
    ) -> Result<Response<v1::LookUpResponse>, Status> {
        self.find(Query::Certificate(request)).await.map(certificate)
    }

    pub(crate) async fn look_up_details(
        &self,
        request: v1::LookUpDetailsRequest,
    ) -> Result<Response<v1::LookUpDetailsResponse>, Status> {
        match self.find(Query::Details(request)).await? {
            Found::Details(details) => Ok(Response::new(details)),
            other => panic!("expected details, got {other:?}"),
        }
    }

    pub(crate) async fn first_use(
        &self,
        request: v1::FirstUseRequest,
    ) -> Result<Response<v1::LookUpResponse>, Status> {
        let request = v1::FirstUsesRequest { chains: vec![request] };
        only(LookupsClient::new(self.0.clone()).register(request).await?).map(certificate)
    }

    async fn find(&self, query: Query) -> Result<Found, Status> {
        let request =
            v1::FindCredentialsRequest { queries: vec![v1::CredentialQuery { query: Some(query) }] };
        only(LookupsClient::new(self.0.clone()).find(request).await?)
    }
}

fn only(response: Response<v1::LookupResults>) -> Result<Found, Status> {
    let result = response.into_inner().results.remove(0);
    result.found.ok_or_else(|| Status::new(Code::from(result.error_code), result.error_message))
}

fn certificate(found: Found) -> Response<v1::LookUpResponse> {
    match found {
        Found::Certificate(response) => Response::new(response),
        other => panic!("expected a certificate, got {other:?}"),
    }
}
