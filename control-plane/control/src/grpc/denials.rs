//! Holds back the response to a denial until its fence is complete.

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, TryStreamExt as _};
use revoq_api::view::Fence;
use revoq_api::{AdminAction, Api, ApiError, AuthenticatedCaller, ErrorCode};
use revoq_proto::{NO_WAIT, v1};
use tonic::metadata::MetadataMap;

/// Returns operations that record the call's denial, unless the caller follows the fence itself.
pub(super) fn tracking(api: Api, action: AdminAction, metadata: &MetadataMap) -> Result<Api, ApiError> {
    match metadata.get(NO_WAIT).map(|value| String::from_utf8_lossy(value.as_encoded_bytes())).as_deref() {
        None | Some("false") if action.may_deny() => Ok(api.tracking_denial()),
        None | Some("true" | "false") => Ok(api),
        Some(text) => Err(ApiError::invalid(NO_WAIT, text, "give true or false")),
    }
}

/// Waits for the fence of the recorded denial. An error has its revision, because the denial is committed.
pub(super) fn wait(api: &Api, caller: AuthenticatedCaller) -> BoxFuture<'_, Result<(), ApiError>> {
    async move {
        let Some(revision) = api.denial() else { return Ok(()) };
        let last = async {
            let updates = api.fence(caller, v1::FenceRequest { revision }).await?;
            updates
                .try_fold(Fence::from(v1::FenceUpdate::default()), async |_, update| Ok(update.into()))
                .await
        };
        let obstacle = match last.await {
            Ok(fence) if fence.effective => return Ok(()),
            Ok(_) => "not every broker node has confirmed it".to_owned(),
            Err(error) => format!("its fence is unavailable: {}", ApiError::message(&error)),
        };
        let text = format!(
            "the change is committed at revision {revision}, but {obstacle}; follow it with Credentials.Fence"
        );
        Err(ApiError::new(ErrorCode::DeadlineExceeded, text)
            .with_reason("unconfirmed")
            .with_revision(revision))
    }
    .boxed()
}
