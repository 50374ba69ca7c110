//! Retained messages in the message log.

use revoq_api::view::plural;
use revoq_api::{AdminAction, has_role};
use revoq_credentials::{MessageAccess, Role, TenantName};
use revoq_integrations::webhooks::publisher_to_wire;
use revoq_message_log::DiscardTarget;
use revoq_message_log::query::{self as log, MessageContent, StoredRetainedMessage};
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::Reader;
use revoq_state::query;

use super::publishers::PublisherSelector;
use crate::admin::{AdminOperations, ensure_tenant_exists, pages};

/// The maximum number of messages per read. The query also limits their bytes.
const MESSAGES_PER_READ: usize = 64;
/// The maximum number of reads per response, so that a filter with few matches still returns promptly.
const READS_MAX: usize = 256;
/// The size of the retained messages that one request examines.
const READ_BYTES_MAX: usize = 128 * 1024 * 1024; // limit: lists
/// A page ends with the message that brings it to this size.
const PAGE_BYTES: usize = 2 * 1024 * 1024;
/// The maximum number of retained messages that one call deletes.
const DELETED_MAX: usize = 10_000; // limit: lists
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
    /// A topic filter. It may be empty if `publisher` is set.
    filter: String,
    /// The page starts after this topic. Empty for the first page.
    after: String,
    publisher: Option<PublisherSelector>,
}

/// The result of [`walk`].
struct WalkEnd {
    /// The topic after which to resume, or an empty string at the end.
    next: String,
    /// The number of messages that were skipped because they have no recorded publisher.
    unrecorded: u64,
}

impl AdminOperations {
    /// Lists a page of retained messages, ordered by topic.
    pub(crate) async fn list_retained(
        &self,
        request: v1::ListRetainedRequest,
    ) -> Result<v1::ListRetainedResponse, Error> {
        let v1::ListRetainedRequest { tenant, filter, after, page_size, payload_bytes_max, publisher } =
            request;
        let tenant: TenantName = parse("tenant", &tenant)?;
        let permit = self.permit_in(AdminAction::ListRetained, &tenant)?;
        let states = self.read_messages(permit, RETAINED_NOT_IN_LOG).await?;
        let rows = pages::rows(page_size);
        let access = query::message_access(&states.credentials, Some(&tenant))?;
        // An operator needs the real topic to delete the message.
        let mask = self.token_mask().await;
        let shows_topics = has_role(self.caller(), Role::Operator);
        let after = mask.topic_of_cursor(&tenant, after);
        let page = RetainedPageRequest::new(&states.credentials, tenant, filter, after, publisher)?;
        let is_readable = access == MessageAccess::Allow;
        let shown_max = match (is_readable, payload_bytes_max) {
            (false, _) => 0,
            (true, 0) => usize::MAX,
            (true, bytes) => bytes as usize,
        };
        let time_ms = self.now().0;
        run_blocking(move || {
            let mut messages = Vec::new();
            let mut publishers = Vec::new();
            let mut bytes = 0;
            let WalkEnd { next, unrecorded } = walk(&states.messages, &page, |retained, content| {
                let MessageContent { received, qos, payload, publisher } = content;
                bytes += retained.message.len();
                messages.push(v1::RetainedMessage {
                    topic: if shows_topics {
                        retained.topic.to_string()
                    } else {
                        mask.topic(retained.topic.as_str())
                    },
                    published_ms: received,
                    qos: qos.into(),
                    size: payload.len() as u64,
                    payload: payload.slice(..payload.len().min(shown_max)),
                    payload_withheld: !is_readable,
                });
                publishers.extend(publisher.map(publisher_to_wire));
                messages.len() < rows && bytes < PAGE_BYTES
            })?;
            for v1::MessagePublisher { client_id, credentials, .. } in &mut publishers {
                let credentials = credentials.iter().filter_map(|credential| credential.parse().ok());
                *client_id = mask.client_id(&states.credentials, client_id, credentials)?;
            }
            let next = if shows_topics { next } else { mask.cursor(&page.tenant, next)? };
            let unrecorded = page.publisher.is_some().then_some(unrecorded);
            Ok(v1::ListRetainedResponse { messages, next, time_ms, publishers, unrecorded })
        })
        .await
    }

    /// Deletes one batch of matching retained messages, or only counts them with `dry_run`. Messages
    /// published concurrently are kept.
    pub(crate) async fn delete_retained(
        &self,
        request: v1::DeleteRetainedRequest,
    ) -> Result<v1::DeleteRetainedResponse, Error> {
        let v1::DeleteRetainedRequest { tenant, filter, after, dry_run, publisher, skip_unrecorded } =
            request;
        let tenant: TenantName = parse("tenant", &tenant)?;
        let permit = self.permit_in(AdminAction::DeleteRetained, &tenant)?;
        let states = self.read_messages(permit, RETAINED_NOT_IN_LOG).await?;
        let page = RetainedPageRequest::new(&states.credentials, tenant, filter, after, publisher)?;
        let until = states.end_position();
        let (deleted, topics, page) = run_blocking(move || {
            let (deleted, topics) = count(&states.messages, &page)?;
            Ok((deleted, topics, page))
        })
        .await?;
        if let Some(count @ 1..) = deleted.unrecorded.filter(|_| !skip_unrecorded) {
            return Err(Error::Precondition(format!(
                "this call deleted nothing: {} published while `publisher_identity` was off may be this publisher's too. \
                 List them with `revoqctl retained list --unrecorded`, and delete by topic filter, or leave them with \
                 --skip-unrecorded (REST and gRPC: skip_unrecorded)",
                plural(count, "retained message")
            )));
        }
        if dry_run || topics.is_empty() {
            return Ok(deleted);
        }
        let tenant = page.tenant.as_str();
        let filter = page.filter().unwrap_or("any topic");
        let publisher = page.publisher.as_ref().map_or_default(|of| format!(" {of}"));
        let filter = self.token_mask().await.topic(filter);
        let detail = format!("{} retained messages{publisher} of {filter}", topics.len());
        self.without_change_rate()
            .audit(permit, "retained.delete", format!("tenant {tenant}"), Some(&page.tenant), detail)
            .await?;
        for topics in entries(&topics) {
            self.discard(&DiscardTarget::Retained { tenant, topics, until }).await?;
        }
        Ok(deleted)
    }
}

impl RetainedPageRequest {
    fn new(
        credentials: &dyn Reader,
        tenant: TenantName,
        filter: String,
        after: String,
        publisher: Option<v1::PublisherSelector>,
    ) -> Result<RetainedPageRequest, Error> {
        ensure_tenant_exists(credentials, &tenant)?;
        let publisher =
            publisher.map(|wire| PublisherSelector::resolve(credentials, &tenant, &wire)).transpose()?;
        Ok(RetainedPageRequest { tenant, filter, after, publisher })
    }

    /// `None` selects all topics.
    fn filter(&self) -> Option<&str> {
        Some(self.filter.as_str()).filter(|filter| !filter.is_empty() || self.publisher.is_none())
    }
}

/// Calls `each` for the matching retained messages until it returns `false` or a read limit is reached.
fn walk(
    reader: &dyn Reader,
    page: &RetainedPageRequest,
    mut each: impl FnMut(&StoredRetainedMessage, MessageContent) -> bool,
) -> Result<WalkEnd, Error> {
    let RetainedPageRequest { tenant, filter, after, publisher } = page;
    let no_filter = |_| Error::invalid("filter", filter, "expected a topic filter, such as site/+/state");
    let parsed = page.filter().map(str::parse).transpose().map_err(no_filter)?;
    let no_topic = |_| Error::invalid("after", after, "expected the topic returned with the previous page");
    let next = Some(after).filter(|after| !after.is_empty()).map(|after| after.parse()).transpose();
    let mut next = next.map_err(no_topic)?;
    let mut unrecorded = 0;
    let mut bytes = 0;
    for _ in 0..READS_MAX {
        let (found, end) = log::retained_matching(
            reader,
            tenant.as_str(),
            parsed.as_ref(),
            next.as_ref(),
            MESSAGES_PER_READ,
        )?;
        for retained in found {
            let content = retained.content()?;
            bytes += retained.message.len();
            if publisher.as_ref().is_some_and(|wanted| !wanted.matches(content.publisher.as_ref())) {
                unrecorded += u64::from(content.publisher.is_none());
            } else if !each(&retained, content) {
                return Ok(WalkEnd { next: retained.topic.to_string(), unrecorded });
            }
        }
        next = end;
        if next.is_none() || bytes >= READ_BYTES_MAX {
            break;
        }
    }
    Ok(WalkEnd { next: next.map_or_default(|topic| topic.to_string()), unrecorded })
}

/// Counts the messages that one call deletes, and returns their topics.
fn count(
    reader: &dyn Reader,
    page: &RetainedPageRequest,
) -> Result<(v1::DeleteRetainedResponse, Vec<String>), Error> {
    let mut deleted = v1::DeleteRetainedResponse::default();
    let mut topics = Vec::new();
    let mut bytes = 0;
    let WalkEnd { next, unrecorded } = walk(reader, page, |retained, content| {
        deleted.messages += 1;
        deleted.bytes += content.payload.len() as u64;
        bytes += retained.topic.len();
        topics.push(retained.topic.to_string());
        topics.len() < DELETED_MAX && bytes < TOPIC_BYTES_MAX
    })?;
    let unrecorded = page.publisher.is_some().then_some(unrecorded);
    Ok((v1::DeleteRetainedResponse { next, unrecorded, ..deleted }, topics))
}

/// Splits topics into batches that each fit in a log entry.
fn entries(topics: &[String]) -> Vec<Vec<&str>> {
    let mut entries = Vec::<Vec<&str>>::new();
    let mut bytes = 0;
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
