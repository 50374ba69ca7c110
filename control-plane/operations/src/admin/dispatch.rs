//! Implements the table of operations: each row calls the method of the same name.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::TryFutureExt as _;
use prost::Message;
use revoq_api::{AdminAction, Api, ApiError, ApiFuture, AuthenticatedCaller, Operations, TenantField as _};
use revoq_proto::v1;
use revoq_replica::request_threads::RequestClass;

use super::AdminOperations;
use super::change_rate::Metering;
use super::idempotency::{EncodedCall, decode};
use super::request::is_denial;

/// Returns early for a change with an idempotency key. The operation is then dispatched again, without the key.
macro_rules! honour_key {
    (stream $($unused:tt)*) => {};
    (rpc $operations:ident $Action:ident $method:ident $caller:ident $request:ident $denies:ident $($dry_run:ident)?) => {
        if let Some(key) = $operations.request.key.clone().filter(|_| !AdminAction::$Action.is_read()) {
            fn run<'a>(operations: &'a AdminOperations, call: &EncodedCall) -> ApiFuture<'a, Vec<u8>> {
                encoded(Operations::$method(operations, operations.caller().clone(), decode(&call.request)))
            }
            let request = $request.encode_to_vec();
            let call =
                EncodedCall { action: AdminAction::$Action, request, denies: $denies, method: run };
            return tracked!($operations $denies decoded($operations.acting_for(&$caller).call_once(key, call)) $(, $dry_run)?);
        }
    };
}

/// Records the revision of a denial. Every such operation has a dry run, so the others need no code for that.
macro_rules! tracked {
    ($operations:ident $denies:ident $response:expr) => {{
        debug_assert!(!$denies);
        $response
    }};
    ($operations:ident $denies:ident $response:expr, $dry_run:ident) => {
        $operations.request.track($denies, $response)
    };
}

fn encoded<'a, M: Message + 'a>(response: ApiFuture<'a, M>) -> ApiFuture<'a, Vec<u8>> {
    Box::pin(response.map_ok(|response| response.encode_to_vec()))
}

fn decoded<M: Message + Default + 'static>(response: ApiFuture<'static, Vec<u8>>) -> ApiFuture<'static, M> {
    Box::pin(response.map_ok(|response| decode(&response)))
}

impl AdminOperations {
    /// The operations for one call, which has neither committed a change nor had its turn.
    fn dispatched(&self, caller: AuthenticatedCaller) -> AdminOperations {
        self.with(|request| {
            request.caller = Some(caller);
            request.committed = Default::default();
            request.metering = Metering::Request(Arc::default());
        })
    }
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
                let denies = is_denial(AdminAction::$Action, &request);
                honour_key!($kind self $Action [<$Action:snake>] caller request denies $($dry_run)?);
                let threads = self.threads.budget(RequestClass {
                    tenant: caller.bound_to(),
                    is_read: AdminAction::$Action.is_read(),
                    bytes: request.encoded_len(),
                });
                tracked!(self denies Box::pin(threads.run(Box::pin(async move {
                    let operations = self.dispatched(caller);
                    let result = Self::[<$Action:snake>](&operations, request).await;
                    result.map_err(|error| operations.request.committed.report_outcome(error.into()))
                }))) $(, $dry_run)?)
            })*)*

            fn with_expected_count(&self, count: Option<u64>) -> Api {
                Arc::new(self.with(|request| request.expected_count = count))
            }

            fn tracking_denial(&self) -> Api {
                Arc::new(self.with(|request| request.denial = Some(Arc::default())))
            }

            fn denial(&self) -> Option<u64> {
                Some(self.request.denial.as_ref()?.load(Ordering::Relaxed)).filter(|revision| *revision > 0)
            }

            fn with_idempotency_key(&self, caller: &AuthenticatedCaller, key: &[u8], content: Option<&[u8]>)
                -> Result<Api, ApiError>
            {
                Ok(Arc::new(self.acting_for(caller).for_idempotent_request(key, content)?))
            }
        }
    } };
}

revoq_api::for_each_operation!(dispatch);
