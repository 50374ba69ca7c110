//! Session queries to a broker, and the assembly of their responses.
use std::collections::{HashMap, VecDeque};

use revoq_proto::v1;
use revoq_proto::v1::broker_message::SessionsReply;
use revoq_proto::v1::control_message::SessionsQuery;
use tokio::sync::oneshot;

/// The maximum number of outstanding queries per broker.
const QUERIES_MAX: usize = 64;

/// The maximum number of sessions in one broker's response. The rest are dropped.
pub(crate) const RESPONSE_SESSIONS_MAX: usize = 100_000;

/// A broker's complete response.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct SessionQueryResponse {
    /// The number of matching sessions.
    pub count: u64,
    /// The requested sessions.
    pub sessions: Vec<v1::Session>,
    /// The number of persistent sessions of offline clients.
    pub(crate) offline_sessions: u64,
    /// The number of messages queued for the offline sessions.
    pub(crate) queued_messages: u64,
    pub(crate) is_paged: bool,
    pub(crate) token_patterns: Vec<String>,
    pub(crate) traffic: Vec<v1::TrafficSample>,
    pub(crate) listeners: Vec<v1::MqttListener>,
}

#[derive(Debug)]
struct PendingQuery {
    answer: SessionQueryResponse,
    reply: oneshot::Sender<SessionQueryResponse>,
}

/// The outstanding queries to a broker.
#[derive(Debug, Default)]
pub(crate) struct PendingSessionQueries {
    last: u64,
    unsent: VecDeque<SessionsQuery>,
    open: HashMap<u64, PendingQuery>,
}

impl PendingSessionQueries {
    /// Queues a query. Returns `None` if too many are outstanding. Dropping the receiver cancels the query.
    pub(crate) fn enqueue(
        &mut self,
        mut query: SessionsQuery,
    ) -> Option<oneshot::Receiver<SessionQueryResponse>> {
        self.open.retain(|_, open| !open.reply.is_closed());
        if self.open.len() >= QUERIES_MAX {
            return None;
        }
        self.last += 1;
        query.query = self.last;
        let (reply, answer) = oneshot::channel();
        self.open.insert(self.last, PendingQuery { answer: SessionQueryResponse::default(), reply });
        self.unsent.push_back(query);
        Some(answer)
    }

    /// Returns the next query to send.
    pub(crate) fn next(&mut self) -> Option<SessionsQuery> {
        let open = &self.open;
        loop {
            let query = self.unsent.pop_front()?;
            if open.get(&query.query).is_some_and(|open| !open.reply.is_closed()) {
                return Some(query);
            }
        }
    }

    /// Adds a part of a response. Returns how many of its sessions were dropped.
    pub(crate) fn reply(&mut self, reply: SessionsReply) -> usize {
        let Some(open) = self.open.get_mut(&reply.query) else { return 0 };
        open.answer.count = open.answer.count.max(reply.count);
        open.answer.offline_sessions = reply.away;
        open.answer.queued_messages = reply.waiting;
        open.answer.is_paged = reply.is_paged;
        open.answer.token_patterns = reply.token_patterns;
        open.answer.traffic = reply.traffic;
        open.answer.listeners = reply.listeners;
        let room = RESPONSE_SESSIONS_MAX - open.answer.sessions.len();
        let left_out = reply.sessions.len().saturating_sub(room);
        open.answer.sessions.extend(reply.sessions.into_iter().take(room));
        if !reply.more
            && let Some(open) = self.open.remove(&reply.query)
        {
            // The receiver may have been dropped.
            _ = open.reply.send(open.answer);
        }
        left_out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(query: u64, count: u64, more: bool) -> SessionsReply {
        let sessions = vec![v1::Session::default()];
        SessionsReply { query, count, sessions, more, ..Default::default() }
    }

    #[test]
    fn parts_are_assembled_into_one_response() {
        let mut queries = PendingSessionQueries::default();
        let mut answer = queries.enqueue(SessionsQuery::default()).expect("room");
        let query = queries.next().expect("unsent").query;
        queries.reply(reply(query, 2, true));
        answer.try_recv().expect_err("more follows");
        queries.reply(reply(query + 1, 9, false));
        queries.reply(reply(query, 2, false));
        let answer = answer.try_recv().expect("complete");
        assert_eq!((answer.count, answer.sessions.len()), (2, 2));
        queries.reply(reply(query, 2, false));
    }

    #[test]
    fn queries_are_bounded_and_can_be_cancelled() {
        let mut queries = PendingSessionQueries::default();
        let waiting: Vec<_> =
            (0..QUERIES_MAX).map(|_| queries.enqueue(SessionsQuery::default()).expect("room")).collect();
        assert!(queries.enqueue(SessionsQuery::default()).is_none(), "full");
        drop(waiting);
        assert!(queries.next().is_none(), "cancelled queries are not sent");
        assert!(queries.enqueue(SessionsQuery::default()).is_some(), "room again");
    }
}
