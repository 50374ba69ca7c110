//! Retained messages in the message log.

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::{MessageAccess, TenantName};
use revoq_message_log::DiscardTarget;
use revoq_message_log::query::{self as log, MessageContent, StoredRetainedMessage};
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::Reader;
use revoq_state::query;

use crate::admin::{AdminOperations, ensure_tenant_exists, pages};

/// The maximum number of messages per read. The query also limits their bytes.
const MESSAGES_PER_READ: usize = 64;
/// The maximum number of reads per response, so that a filter with few matches still returns promptly.
const READS_MAX: usize = 256;
/// A page ends with the message that brings it to this size.
const PAGE_BYTES: usize = 2 * 1024 * 1024;
/// The maximum number of messages that one call deletes.
const DELETED_MAX: usize = 10_000;
/// A deletion stops once its topics total this many bytes.
const TOPIC_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The maximum number of topics per log entry.
const TOPICS_PER_ENTRY_MAX: usize = 1_000;
/// The maximum total size of the topics in a log entry. A single topic may exceed it.
const TOPIC_BYTES_PER_ENTRY_MAX: usize = 256 * 1024;

const RETAINED_NOT_IN_LOG: &str = "this cluster keeps retained messages in the memory of broker nodes, which \
    cannot list them: on each node, subscribe to a topic to read its retained message, or publish an empty \
    retained message to delete it";

/// A request for a page of retained messages.
struct RetainedPageRequest {
    tenant: TenantName,
    /// A topic filter.
    filter: String,
    /// The page starts after this topic. Empty for the first page.
    after: String,
}

impl AdminOperations {
    /// Lists a page of retained messages, ordered by topic.
    pub(crate) async fn list_retained(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ListRetainedRequest,
    ) -> Result<v1::ListRetainedResponse, Error> {
        let v1::ListRetainedRequest { tenant, filter, after, page_size, payload_bytes_max } = request;
        let page = RetainedPageRequest { tenant: parse("tenant", &tenant)?, filter, after };
        let permit = self.access.permit_in(caller, AdminAction::ListRetained, &page.tenant)?;
        let (states, rows) = (self.read_messages(permit, RETAINED_NOT_IN_LOG).await?, pages::rows(page_size));
        ensure_tenant_exists(&states.credentials, &page.tenant)?;
        let is_readable = query::settings(&states.credentials)?.message_access != MessageAccess::Withhold;
        let shown_max = match (is_readable, payload_bytes_max) {
            (false, _) => 0,
            (true, 0) => usize::MAX,
            (true, bytes) => bytes as usize,
        };
        let time_ms = self.now().0;
        run_blocking(move || {
            let (mut messages, mut bytes) = (Vec::new(), 0);
            let next = walk(&states.messages, &page, |retained| {
                let MessageContent { received, qos, payload } = retained.content()?;
                let (topic, size) = (retained.topic.to_string(), payload.len());
                bytes += size + topic.len();
                messages.push(v1::RetainedMessage {
                    topic,
                    published_ms: received,
                    qos: qos.into(),
                    size: size as u64,
                    payload: payload.slice(..size.min(shown_max)),
                    payload_withheld: !is_readable,
                });
                Ok(messages.len() < rows && bytes < PAGE_BYTES)
            })?;
            Ok(v1::ListRetainedResponse { messages, next, time_ms })
        })
        .await
    }

    /// Deletes one batch of matching retained messages, or only counts them with `dry_run`. Messages
    /// published concurrently are kept.
    pub(crate) async fn delete_retained(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::DeleteRetainedRequest,
    ) -> Result<v1::DeleteRetainedResponse, Error> {
        let v1::DeleteRetainedRequest { tenant, filter, after, dry_run } = request;
        let page = RetainedPageRequest { tenant: parse("tenant", &tenant)?, filter, after };
        let permit = self.access.permit_in(caller, AdminAction::DeleteRetained, &page.tenant)?;
        let states = self.read_messages(permit, RETAINED_NOT_IN_LOG).await?;
        ensure_tenant_exists(&states.credentials, &page.tenant)?;
        let until = states.end_position();
        let (deleted, topics, page) = run_blocking(move || {
            let (deleted, topics) = count(&states.messages, &page)?;
            Ok((deleted, topics, page))
        })
        .await?;
        if dry_run || topics.is_empty() {
            return Ok(deleted);
        }
        let tenant = page.tenant.as_str();
        let detail = format!("{} retained messages of {}", topics.len(), page.filter);
        self.audit(permit, "retained.delete", format!("tenant {tenant}"), detail).await?;
        for topics in entries(&topics) {
            self.discard(&DiscardTarget::Retained { tenant, topics, until }).await?;
        }
        Ok(deleted)
    }
}

/// Calls `each` for the matching retained messages until it returns `false` or the read limit is reached.
/// Returns the topic after which to resume, or an empty string at the end.
fn walk(
    reader: &dyn Reader,
    page: &RetainedPageRequest,
    mut each: impl FnMut(&StoredRetainedMessage) -> Result<bool, Error>,
) -> Result<String, Error> {
    let RetainedPageRequest { tenant, filter, after } = page;
    let no_filter = |_| Error::invalid("filter", filter, "expected a topic filter, such as site/+/state");
    let parsed = filter.parse().map_err(no_filter)?;
    let no_topic = |_| Error::invalid("after", after, "expected the topic returned with the previous page");
    let next = Some(after).filter(|after| !after.is_empty()).map(|after| after.parse()).transpose();
    let mut next = next.map_err(no_topic)?;
    for _ in 0..READS_MAX {
        let (found, end) = log::retained(reader, tenant.as_str(), &parsed, next.as_ref(), MESSAGES_PER_READ)?;
        for retained in found {
            if !each(&retained)? {
                return Ok(retained.topic.to_string());
            }
        }
        next = end;
        if next.is_none() {
            break;
        }
    }
    Ok(next.map(|topic| topic.to_string()).unwrap_or_default())
}

/// Counts the messages that one call deletes, and returns their topics.
fn count(
    reader: &dyn Reader,
    page: &RetainedPageRequest,
) -> Result<(v1::DeleteRetainedResponse, Vec<String>), Error> {
    let (mut deleted, mut topics, mut bytes) = (v1::DeleteRetainedResponse::default(), Vec::new(), 0);
    let next = walk(reader, page, |retained| {
        deleted.messages += 1;
        deleted.bytes += retained.content()?.payload.len() as u64;
        bytes += retained.topic.len();
        topics.push(retained.topic.to_string());
        Ok(topics.len() < DELETED_MAX && bytes < TOPIC_BYTES_MAX)
    })?;
    Ok((v1::DeleteRetainedResponse { next, ..deleted }, topics))
}

/// Splits topics into batches that each fit in a log entry.
fn entries(topics: &[String]) -> Vec<Vec<&str>> {
    let (mut entries, mut bytes) = (Vec::<Vec<&str>>::new(), 0);
    for topic in topics {
        bytes += topic.len();
        match entries.last_mut() {
            Some(last) if last.len() < TOPICS_PER_ENTRY_MAX && bytes <= TOPIC_BYTES_PER_ENTRY_MAX => {
                last.push(topic);
            }
            _ => {
                entries.push(vec![topic]);
                bytes = topic.len();
            }
        }
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_are_split_into_batches_that_fit_a_log_entry() {
        for (len, count, expected) in
            [(10, 0, vec![]), (10, 2_500, vec![1_000, 1_000, 500]), (60_000, 9, vec![4, 4, 1])]
        {
            let topics = vec!["x".repeat(len); count];
            let entries: Vec<usize> = entries(&topics).iter().map(Vec::len).collect();
            assert_eq!(entries, expected, "{count} topics of {len} bytes");
        }
    }
}
