//! The gRPC API: a thin layer over the [operations](crate::operations). It converts between messages and
//! domain types, and makes no decisions. Each service has its own file.

mod administrators;
mod admission;
mod audit;
mod authorities;
mod backups;
mod certificates;
mod cluster;
mod credentials;
mod devices;
mod join;
mod join_tokens;
mod lookups;
mod node;
mod nodes;
mod passwords;
mod policies;
mod retained;
mod scope;
mod selector;
mod sessions;
mod settings;
mod tenants;
mod tokens;
mod topic_maps;
mod topics;

use std::sync::{Arc, OnceLock};

pub(crate) use backups::BackupService;
pub(crate) use join_tokens::JoinTokenService;
use prost::bytes::Bytes;
use revoq_credentials::query::PageToken;
use revoq_credentials::{Outcome, Revision, State};
use revoq_proto::convert::values;
use revoq_proto::{GRPC_MESSAGE_MAX, GRPC_PAGE_MAX, v1};
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::access::{AuthenticatedCaller, caller};
use crate::error::Error;
use crate::operations::{AdminOperations, PageRequest};
use scope::TenantField;

/// Serves the operations over gRPC. Clones share their state.
#[derive(Clone)]
pub(crate) struct GrpcApi {
    pub(crate) operations: AdminOperations,
    /// The address of this replica's console, once it is being served.
    pub(crate) console: Arc<OnceLock<String>>,
}

impl GrpcApi {
    pub(crate) fn new(operations: AdminOperations) -> GrpcApi {
        GrpcApi { operations, console: Arc::default() }
    }

    /// Returns the API for one request, which is executed once even if it is retried. See
    /// [`AdminOperations::with_idempotency_key`].
    pub(crate) fn with_idempotency_key(
        &self,
        caller: &AuthenticatedCaller,
        key: &str,
        request: &[u8],
    ) -> GrpcApi {
        GrpcApi { operations: self.operations.with_idempotency_key(caller, key, request), ..self.clone() }
    }

    /// Returns the outcome of the request, if it has already been executed.
    pub(crate) async fn previous_outcome(&self) -> Result<Option<Outcome>, Error> {
        self.operations.previous_outcome().await
    }

    /// Returns the routes of the services that `GrpcApi` implements.
    pub(crate) fn routes(&self) -> Routes {
        macro_rules! routes {
            ($($module:ident :: $Server:ident),* $(,)?) => {{
                let mut routes = Routes::default();
                $(routes = routes.add_service(
                    v1::$module::$Server::new(self.clone())
                        .max_decoding_message_size(GRPC_MESSAGE_MAX)
                        .max_encoding_message_size(GRPC_MESSAGE_MAX),
                );)*
                routes
            }};
        }
        routes!(
            administrators_server::AdministratorsServer,
            audit_server::AuditServer,
            authorities_server::AuthoritiesServer,
            certificates_server::CertificatesServer,
            cluster_server::ClusterServer,
            credentials_server::CredentialsServer,
            devices_server::DevicesServer,
            node_server::NodeServer,
            nodes_server::NodesServer,
            passwords_server::PasswordsServer,
            policies_server::PoliciesServer,
            sessions_server::SessionsServer,
            settings_server::SettingsServer,
            tenants_server::TenantsServer,
            tokens_server::TokensServer,
            topic_maps_server::TopicMapsServer,
            topics_server::TopicsServer,
        )
        .add_service(
            v1::retained_server::RetainedServer::new(self.clone()).max_encoding_message_size(GRPC_PAGE_MAX),
        )
    }
}

/// Splits a request into its caller and its message. An empty tenant field defaults to the scope of the call.
fn unpack_request<T: TenantField>(request: Request<T>) -> (AuthenticatedCaller, T) {
    let (caller, mut message) = (caller(&request), request.into_inner());
    if let (Some(scope), Some(field)) = (caller.scope(), message.tenant_mut())
        && field.is_empty()
    {
        *field = scope.to_string();
    }
    (caller, message)
}

async fn respond<T>(work: impl Future<Output = Result<T, Error>>) -> Result<Response<T>, Status> {
    Ok(Response::new(work.await?))
}

fn changed(revision: Revision) -> v1::ChangeResponse {
    v1::ChangeResponse { revision: revision.0, ..Default::default() }
}

/// Converts a chain of DER certificates to its wire format.
fn chain(certificates: Vec<Vec<u8>>) -> Vec<Bytes> {
    certificates.into_iter().map(Into::into).collect()
}

/// Encodes a generated private key. Empty if there is none.
fn private_key(key: Option<impl AsRef<[u8]>>) -> Bytes {
    key.map(|key| Bytes::copy_from_slice(key.as_ref())).unwrap_or_default()
}

fn page_request(page_size: u32, page_token: &str) -> Result<PageRequest, Error> {
    let token = if page_token.is_empty() { None } else { Some(page_token.parse()?) };
    Ok(PageRequest { rows: page_size, token })
}

/// Encodes the token of the next page. Empty on the last page.
fn next_page_token(next: Option<PageToken>) -> String {
    next.map(|token| token.to_string()).unwrap_or_default()
}

/// Parses a state filter. 0 matches every state.
fn optional_state(number: i32) -> Result<Option<State>, Error> {
    match number {
        0 => Ok(None),
        number => Ok(Some(values::state("state", number)?)),
    }
}

/// Encodes the source of an inherited denial and the resulting effective state.
fn denied_by(denial: Option<(String, State)>) -> (String, i32) {
    denial.map_or_else(Default::default, |(subject, state)| (subject, v1::State::from(state).into()))
}

/// Builds a request on behalf of a caller.
pub(crate) fn request<M>(caller: AuthenticatedCaller, message: M) -> Request<M> {
    let mut request = Request::new(message);
    request.extensions_mut().insert(caller);
    request
}

/// Calls a service on behalf of a caller.
pub(crate) async fn call_as<M, T, F>(
    caller: AuthenticatedCaller,
    message: M,
    service: impl FnOnce(Request<M>) -> F,
) -> Result<T, Status>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    Ok(service(request(caller, message)).await?.into_inner())
}
