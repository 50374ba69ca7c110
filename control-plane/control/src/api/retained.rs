//! Retained messages.

use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_proto::v1::retained_server::Retained;
use tonic::{Request, Response, Status, async_trait};

use super::{GrpcApi, respond, unpack_request};
use crate::operations::{RetainedMessage, RetainedPageRequest};

#[async_trait]
impl Retained for GrpcApi {
    async fn list(
        &self,
        request: Request<v1::ListRetainedRequest>,
    ) -> Result<Response<v1::ListRetainedResponse>, Status> {
        let (caller, request) = unpack_request(request);
        let v1::ListRetainedRequest { tenant, filter, after, page_size, payload_bytes_max } = request;
        respond(async {
            let page = RetainedPageRequest { tenant: parse("tenant", &tenant)?, filter, after };
            let listed = self.operations.list_retained(&caller, page, page_size).await?;
            let messages = listed.messages.into_iter();
            Ok(v1::ListRetainedResponse {
                messages: messages.map(|retained| message(retained, payload_bytes_max)).collect(),
                next: listed.next,
                time_ms: self.operations.now().0,
            })
        })
        .await
    }

    async fn delete(
        &self,
        request: Request<v1::DeleteRetainedRequest>,
    ) -> Result<Response<v1::DeleteRetainedResponse>, Status> {
        let (caller, v1::DeleteRetainedRequest { tenant, filter, after, dry_run }) = unpack_request(request);
        respond(async {
            let page = RetainedPageRequest { tenant: parse("tenant", &tenant)?, filter, after };
            let deleted = self.operations.delete_retained(&caller, page, dry_run).await?;
            let (messages, bytes, next) = (deleted.messages, deleted.bytes, deleted.next);
            Ok(v1::DeleteRetainedResponse { messages, bytes, next })
        })
        .await
    }
}

/// Converts a retained message, truncating its payload unless `payload_bytes_max` is 0.
fn message(retained: RetainedMessage, payload_bytes_max: u32) -> v1::RetainedMessage {
    let RetainedMessage { topic, received, qos, size, payload } = retained;
    let (payload_withheld, mut payload) = (payload.is_none(), payload.unwrap_or_default());
    if payload_bytes_max > 0 {
        payload.truncate(usize::try_from(payload_bytes_max).unwrap_or(usize::MAX));
    }
    v1::RetainedMessage {
        topic,
        qos: qos.into(),
        size: size as u64,
        payload,
        published_ms: received,
        payload_withheld,
    }
}
