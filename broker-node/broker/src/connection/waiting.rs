//! A client that waits for CONNACK, and may give up.

use std::future::poll_fn;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use revoq_credentials::Cause;
use revoq_mqtt::{PacketType, ReasonCode};
use revoq_session::ConnectRequest;
use tokio::time::{Instant, sleep_until};

use super::MqttConnection;
use super::login::AuthMethod;
use super::rejection::ConnectRejection;

/// A client that closes its side sooner has not timed out. It may still read CONNACK, or may have connected only
/// to discard its session.
const PATIENCE_MIN: Duration = Duration::from_secs(1);
/// More input than this is not merely a DISCONNECT.
const DISCONNECT_BYTES_MAX: usize = 16 * 1024;

/// A connection between its CONNECT and its CONNACK.
pub(super) struct WaitingClient<'a> {
    connection: &'a mut MqttConnection,
    /// `false` if the client authenticates with its first topic, so that it has already sent more than CONNECT.
    is_waiting: bool,
    has_will: bool,
    has_left: bool,
    since: Instant,
}

impl<'a> WaitingClient<'a> {
    pub(super) fn new(
        connection: &'a mut MqttConnection,
        request: &ConnectRequest,
        auth_method: &AuthMethod,
    ) -> WaitingClient<'a> {
        let is_waiting = !matches!(auth_method, AuthMethod::TopicToken(_));
        WaitingClient {
            connection,
            is_waiting,
            has_will: request.will.is_some(),
            has_left: false,
            since: Instant::now(),
        }
    }

    /// Runs `work`, unless the client leaves first.
    pub(super) async fn unless_left<T>(
        &mut self,
        work: impl Future<Output = Result<T, ConnectRejection>>,
    ) -> Result<T, ConnectRejection> {
        let left = async {
            poll_fn(|cx| self.poll_abandoned(cx)).await;
            if !self.would_fire_will() {
                sleep_until(self.since + PATIENCE_MIN).await;
            }
        };
        tokio::select! {
            biased;
            () = left => {
                let rejection = ConnectRejection::new(ReasonCode::ServerBusy, "the client left before CONNACK");
                Err(rejection.because(Cause::ClientLeft))
            }
            result = work => result,
        }
    }

    /// Whether the client has closed its connection, and sent at most a DISCONNECT after its CONNECT.
    pub(super) fn is_abandoned(&mut self) -> bool {
        self.poll_abandoned(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    /// Whether accepting the client would only publish its will.
    pub(super) fn would_fire_will(&mut self) -> bool {
        self.has_will && self.is_abandoned() && self.connection.unread.is_empty()
    }

    /// Stays pending once the client has sent a packet that must be processed.
    fn poll_abandoned(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let is_disconnect = |first: &u8| PacketType::of(*first) == Some(PacketType::Disconnect);
        while self.is_waiting
            && self.connection.unread.first().is_none_or(is_disconnect)
            && self.connection.unread.len() <= DISCONNECT_BYTES_MAX
        {
            if let Ok(0) | Err(_) = ready!(self.connection.read_once(cx)) {
                if !std::mem::replace(&mut self.has_left, true) {
                    self.connection.server.limiter.shedder.record_departure();
                }
                return Poll::Ready(());
            }
        }
        Poll::Pending
    }
}
