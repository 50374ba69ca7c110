//! The administrative gRPC services, which are generated from the table of operations.

use futures_util::TryStreamExt as _;
use futures_util::stream::BoxStream;
use revoq_api::{AdminAction, Api, ApiError, AuthenticatedCaller, IDEMPOTENCY_KEY, ResponseStream};
use revoq_credentials::Feature;
use revoq_proto::{CRL_BYTES_MAX, EXPECTED_COUNT, GRPC_MESSAGE_MAX, GRPC_PAGE_MAX, WATCH_REVISION, v1};
use revoq_replica::peers::caller;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::denials;
use super::new_fields::has_new_field;
use super::uploads::UploadService;

/// Response metadata: an earlier call had the same idempotency key.
const REPEATED: &str = "revoq-repeated";

pub(super) type GrpcStream<T> = BoxStream<'static, Result<T, Status>>;

#[derive(Clone)]
struct AdminService(Api);

impl AdminService {
    async fn require_final_upgrade(&self, caller: &AuthenticatedCaller) -> Result<(), ApiError> {
        let request = v1::CheckUpgradeRequest { feature: Feature::Format8.to_string(), needs_final: true };
        self.0.check_upgrade(caller.clone(), request).await.map(drop)
    }

    /// Returns the operations with the call's idempotency key, if it has one.
    fn api(&self, caller: &AuthenticatedCaller, metadata: &MetadataMap) -> Result<Api, ApiError> {
        match metadata.get(IDEMPOTENCY_KEY) {
            Some(key) => self.0.with_idempotency_key(caller, key.as_encoded_bytes(), None),
            None => Ok(self.0.clone()),
        }
    }
}

fn mark_repeat(api: &Api, metadata: &mut MetadataMap) {
    if api.is_repeated() {
        metadata.insert(REPEATED, MetadataValue::from_static("true"));
    }
}

pub(super) fn stream<T: 'static>(items: ResponseStream<T>) -> Response<GrpcStream<T>> {
    let after = items.after;
    let mut response = Response::<GrpcStream<T>>::new(Box::pin(items.map_err(Status::from)));
    if let Some(after) = after {
        response.metadata_mut().insert(WATCH_REVISION, after.into());
    }
    response
}

/// Applies the count that a call expects to revoke, if it states one.
fn with_expected_count(api: Api, action: AdminAction, metadata: &MetadataMap) -> Result<Api, ApiError> {
    let Some(value) = metadata.get(EXPECTED_COUNT) else { return Ok(api) };
    let text = String::from_utf8_lossy(value.as_encoded_bytes());
    match text.parse() {
        _ if !action.takes_expected_count() => {
            Err(ApiError::invalid(EXPECTED_COUNT, text, format!("{action} does not check it, so omit it")))
        }
        Ok(count) => Ok(api.with_expected_count(Some(count))),
        Err(_) => Err(ApiError::invalid(EXPECTED_COUNT, text, "give a whole number")),
    }
}

/// Implements one service.
macro_rules! service {
    // `BackupService` also has methods for callers that know the replicas' secret.
    (Backups $methods:tt) => {};
    (Segments $methods:tt) => {};
    ($Service:ident {
        $(rpc $Method:ident as $Action:ident($Request:ident) -> $Response:ident $access:tt $(dry_run)?;)*
        $(stream $Stream:ident as $StreamAction:ident($StreamRequest:ident) -> $Item:ident $stream_access:tt;)*
    }) => { pastey::paste! {
        #[tonic::async_trait]
        impl v1::[<$Service:snake _server>]::$Service for AdminService {
            $(async fn [<$Method:snake>](&self, request: Request<v1::$Request>)
                -> Result<Response<v1::$Response>, Status>
            {
                let caller = caller(&request);
                if has_new_field(request.get_ref()) {
                    self.require_final_upgrade(&caller).await?;
                }
                let api = self.api(&caller, request.metadata())?;
                let api = with_expected_count(api, AdminAction::$Action, request.metadata())?;
                let api = denials::tracking(api, AdminAction::$Action, request.metadata())?;
                let result = api.[<$Action:snake>](caller.clone(), request.into_inner()).await;
                denials::wait(&api, caller).await?;
                let mut response = Response::new(result?);
                mark_repeat(&api, response.metadata_mut());
                Ok(response)
            })*

            $(
                type [<$Stream Stream>] = GrpcStream<v1::$Item>;

                async fn [<$Stream:snake>](&self, request: Request<v1::$StreamRequest>)
                    -> Result<Response<GrpcStream<v1::$Item>>, Status>
                {
                    Ok(stream(self.0.[<$StreamAction:snake>](caller(&request), request.into_inner()).await?))
                }
            )*
        }
    } };
}

/// Adds one service to the routes.
macro_rules! add_service {
    ($routes:ident, $api:ident, Backups) => {
        $routes
    };
    ($routes:ident, $api:ident, Segments) => {
        $routes
    };
    ($routes:ident, $api:ident, CrlFiles) => {
        $routes.add_service(UploadService::new(
            v1::crl_files_server::CrlFilesServer::new(AdminService($api.clone()))
                .max_decoding_message_size(CRL_BYTES_MAX + GRPC_MESSAGE_MAX),
        ))
    };
    ($routes:ident, $api:ident, Configuration) => {
        add_service!($routes, $api, Configuration, GRPC_PAGE_MAX)
    };
    ($routes:ident, $api:ident, Retained) => {
        add_service!($routes, $api, Retained, GRPC_PAGE_MAX)
    };
    ($routes:ident, $api:ident, $Service:ident) => {
        add_service!($routes, $api, $Service, GRPC_MESSAGE_MAX)
    };
    ($routes:ident, $api:ident, $Service:ident, $response_max:ident) => {
        pastey::paste! {
            $routes.add_service(
                v1::[<$Service:snake _server>]::[<$Service Server>]::new(AdminService($api.clone()))
                    .max_decoding_message_size(GRPC_MESSAGE_MAX)
                    .max_encoding_message_size($response_max),
            )
        }
    };
}

macro_rules! services {
    ($($Service:ident $methods:tt)*) => {
        $(service!($Service $methods);)*

        pub(super) fn routes(api: &Api) -> Routes {
            let routes = Routes::default();
            $(let routes = add_service!(routes, api, $Service);)*
            routes
        }
    };
}

revoq_api::for_each_operation!(services);
