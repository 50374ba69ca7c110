//! Implements the table of operations: each row calls the method of the same name.

use std::sync::Arc;

use futures_util::TryFutureExt as _;
use prost::Message;
use revoq_api::{AdminAction, Api, ApiError, ApiFuture, AuthenticatedCaller, Operations, TenantField as _};
use revoq_proto::v1;
use revoq_replica::request_threads::RequestClass;

use super::AdminOperations;
use super::change_rate::Metering;
use super::idempotency::{EncodedCall, decode};

/// Returns early for a change with an idempotency key. The operation is then dispatched again, without the key.
macro_rules! honour_key {
    (stream $($unused:tt)*) => {};
    (rpc $operations:ident $Action:ident $method:ident $caller:ident $request:ident) => {
        if let Some(key) = $operations.request_key.clone().filter(|_| !AdminAction::$Action.is_read()) {
            fn run<'a>(operations: &'a AdminOperations, call: &EncodedCall) -> ApiFuture<'a, Vec<u8>> {
                encoded(Operations::$method(operations, call.caller.clone(), decode(&call.request)))
            }
            let request = $request.encode_to_vec();
            let call = EncodedCall { action: AdminAction::$Action, caller: $caller, request, method: run };
            return decoded($operations.call_once(key, call));
        }
    };
}

fn encoded<'a, M: Message + 'a>(response: ApiFuture<'a, M>) -> ApiFuture<'a, Vec<u8>> {
    Box::pin(response.map_ok(|response| response.encode_to_vec()))
}

fn decoded<M: Message + Default + 'static>(response: ApiFuture<'static, Vec<u8>>) -> ApiFuture<'static, M> {
    Box::pin(response.map_ok(|response| decode(&response)))
}

macro_rules! dispatch {
    ($($Service:ident { $(
        $kind:ident $Method:ident as $Action:ident($Request:ident) -> $Response:ident
            [$role:ident, $scope:ident $(($field:ident))? $(, $verb:ident $path:literal)?] $($dry_run:ident)?;
    )* })*) => { pastey::paste! {
        impl Operations for AdminOperations {
            $($(fn [<$Action:snake>](&self, caller: AuthenticatedCaller, request: v1::$Request)
                -> ApiFuture<'_, revoq_api::response_type!($kind $Response)>
            {
                $(
                    let mut request = request;
                    request.$field.default_to(caller.scope(), AdminAction::$Action.needs_tenant());
                )?
                honour_key!($kind self $Action [<$Action:snake>] caller request);
                let threads = self.threads.budget(RequestClass {
                    tenant: caller.bound_to(),
                    is_read: AdminAction::$Action.is_read(),
                    bytes: request.encoded_len(),
                });
                Box::pin(threads.run(Box::pin(async move {
                    let metering = Metering::Request(Arc::default());
                    let operations = AdminOperations { committed: Default::default(), metering, ..self.clone() };
                    let result = Self::[<$Action:snake>](&operations, &caller, request).await;
                    result.map_err(|error| operations.committed.report_outcome(error.into()))
                })))
            })*)*

            fn with_expected_count(&self, expected_count: Option<u64>) -> Api {
                Arc::new(AdminOperations { expected_count, ..self.clone() })
            }

            fn with_idempotency_key(&self, caller: &AuthenticatedCaller, key: &[u8], content: Option<&[u8]>)
                -> Result<Api, ApiError>
            {
                Ok(Arc::new(self.for_idempotent_request(caller, key, content)?))
            }
        }
    } };
}

revoq_api::for_each_operation!(dispatch);
