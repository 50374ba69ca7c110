//! Retained messages in the message log.

use bytes::Bytes;
use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::{MessageAccess, TenantName, query};
use revoq_message_log::DiscardTarget;
use revoq_message_log::query::{self as log, MessageContent, StoredRetainedMessage};
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::Reader;

use super::{AdminOperations, ensure_tenant_exists, pages};
use crate::access::{AccessTarget, AuthorizationProof};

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
pub(crate) struct RetainedPageRequest {
    pub(crate) tenant: TenantName,
    /// A topic filter.
    pub(crate) filter: String,
    /// The page starts after this topic. Empty for the first page.
    pub(crate) after: String,
}

/// A retained message as an administrator may see it.
pub(crate) struct RetainedMessage {
    pub(crate) topic: String,
    /// When it was published, in milliseconds since the epoch.
    pub(crate) received: u64,
    pub(crate) qos: u8,
    /// The payload size in bytes.
    pub(crate) size: usize,
    /// `None` if `message_access` withholds it.
    pub(crate) payload: Option<Bytes>,
}

/// A page of retained messages, ordered by topic.
pub(crate) struct RetainedMessagePage {
    pub(crate) messages: Vec<RetainedMessage>,
    /// The next page starts after this topic. Empty on the last page.
    pub(crate) next: String,
}

/// Retained messages that were deleted, or would be.
#[derive(Default)]
pub(crate) struct RetainedDeletionResult {
    pub(crate) messages: u64,
    /// The total payload size.
    pub(crate) bytes: u64,
    /// The next call continues after this topic. Empty if there are no more messages.
    pub(crate) next: String,
}

impl AdminOperations {
    /// Lists up to `rows` retained messages. 0 selects the default page size.
    pub(crate) async fn list_retained(
        &self,
        caller: &AuthenticatedCaller,
        page: RetainedPageRequest,
        rows: u32,
    ) -> Result<RetainedMessagePage, Error> {
        let permit =
            self.access.permit_on(caller, AdminAction::ListRetained, AccessTarget::Tenant(&page.tenant))?;
        let (states, rows) = (self.read_messages(permit, RETAINED_NOT_IN_LOG).await?, pages::rows(rows));
        ensure_tenant_exists(&states.credentials, &page.tenant)?;
        let is_readable = query::settings(&states.credentials)?.message_access != MessageAccess::Withhold;
        run_blocking(move || {
            let (mut messages, mut bytes) = (Vec::new(), 0);
            let next = walk(&states.messages, &page, |retained| {
                let MessageContent { received, qos, payload } = retained.content()?;
                let (topic, size) = (retained.topic.to_string(), payload.len());
                bytes += size + topic.len();
                messages.push(RetainedMessage {
                    topic,
                    received,
                    qos,
                    size,
                    payload: is_readable.then_some(payload),
                });
                Ok(messages.len() < rows && bytes < PAGE_BYTES)
            })?;
            Ok(RetainedMessagePage { messages, next })
        })
        .await
    }

    /// Deletes one batch of matching retained messages, or only counts them with `dry_run`. Messages
    /// published concurrently are kept.
    pub(crate) async fn delete_retained(
        &self,
        caller: &AuthenticatedCaller,
        page: RetainedPageRequest,
        dry_run: bool,
    ) -> Result<RetainedDeletionResult, Error> {
        let permit =
            self.access.permit_on(caller, AdminAction::DeleteRetained, AccessTarget::Tenant(&page.tenant))?;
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
        self.audit_deletion(permit, &page, topics.len()).await?;
        let tenant = page.tenant.as_str();
        for topics in entries(&topics) {
            self.discard(&DiscardTarget::Retained { tenant, topics, until }).await?;
        }
        Ok(deleted)
    }

    async fn audit_deletion(
        &self,
        permit: AuthorizationProof<'_>,
        page: &RetainedPageRequest,
        messages: usize,
    ) -> Result<(), Error> {
        let RetainedPageRequest { tenant, filter, .. } = page;
        let detail = format!("{messages} retained messages of {filter}");
        self.audit(permit, "retained.delete", format!("tenant {tenant}"), detail).await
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
) -> Result<(RetainedDeletionResult, Vec<String>), Error> {
    let (mut deleted, mut topics, mut bytes) = (RetainedDeletionResult::default(), Vec::new(), 0);
    let next = walk(reader, page, |retained| {
        deleted.messages += 1;
        deleted.bytes += retained.content()?.payload.len() as u64;
        bytes += retained.topic.len();
        topics.push(retained.topic.to_string());
        Ok(topics.len() < DELETED_MAX && bytes < TOPIC_BYTES_MAX)
    })?;
    Ok((RetainedDeletionResult { next, ..deleted }, topics))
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
