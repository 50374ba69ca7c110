//! Retained messages.

use revoq_api::AuthenticatedCaller;
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_replica::Error;

use super::Handlers;
use crate::admin::{RetainedMessage, RetainedPageRequest};

impl Handlers {
    pub(super) async fn list_retained(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ListRetainedRequest,
    ) -> Result<v1::ListRetainedResponse, Error> {
        let v1::ListRetainedRequest { tenant, filter, after, page_size, payload_bytes_max } = request;
        let page = RetainedPageRequest { tenant: parse("tenant", &tenant)?, filter, after };
        let listed = self.operations.list_retained(caller, page, page_size).await?;
        let messages = listed.messages.into_iter();
        Ok(v1::ListRetainedResponse {
            messages: messages.map(|retained| message(retained, payload_bytes_max)).collect(),
            next: listed.next,
            time_ms: self.operations.now().0,
        })
    }

    pub(super) async fn delete_retained(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::DeleteRetainedRequest,
    ) -> Result<v1::DeleteRetainedResponse, Error> {
        let v1::DeleteRetainedRequest { tenant, filter, after, dry_run } = request;
        let page = RetainedPageRequest { tenant: parse("tenant", &tenant)?, filter, after };
        let deleted = self.operations.delete_retained(caller, page, dry_run).await?;
        let (messages, bytes, next) = (deleted.messages, deleted.bytes, deleted.next);
        Ok(v1::DeleteRetainedResponse { messages, bytes, next })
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
