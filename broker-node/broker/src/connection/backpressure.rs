//! Decides when a client is not read, and notices if it leaves meanwhile.

use std::future::poll_fn;
use std::sync::atomic::Ordering;

use bytes::{Buf, BytesMut};
use revoq_credentials::Cause;
use revoq_mqtt::{Packet, PacketType, Peek, ReasonCode, Version, decode, peek};

use super::MqttConnection;
use super::run::MadeProgress;
use crate::clock::ClockReading;
use crate::history::Explanation;

/// While storage has no room, no more of a packet is read once this many of its bytes are buffered.
const PARTIAL_BYTES_MAX: usize = 4 * 1024;
/// The first byte of a PUBLISH at QoS 0 without RETAIN, which never waits for storage.
const UNSTORED_PUBLISH: u8 = 0x30;
/// How long the packets of a closed connection may wait without progress. They are then discarded,
/// unacknowledged.
///
/// This outlasts an election, because a client may send its last messages and close without awaiting a
/// response.
const ABANDON_TIMEOUT_MS: u64 = 10_000; // limit: waiting
/// How long a PUBLISH may wait for its device's budget. Its connection is then closed, because the client may
/// have left behind more input than the socket buffers hold. Under a tenant's rate quota, this applies only to a client
/// that has closed the connection.
const BUDGET_TIMEOUT_MS: u64 = 300_000; // limit: client-input
const ABANDONED: &str = "the connection closed while its packets waited for the message log, so they were \
     discarded without acknowledgement; check `revoqctl cluster status`";

impl MqttConnection {
    /// Makes the client take turns while its tenant has a rate quota.
    #[inline]
    pub(super) fn follow_quota(&mut self) {
        if let Some(client) = &mut self.accepted
            && client.has_quota != client.subscriptions.has_quota()
        {
            client.has_quota = !client.has_quota;
            let turns =
                client.has_quota.then(|| client.subscriptions.publish_turns(client.registered.entry()));
            self.session.set_publish_turns(turns);
        }
    }

    /// Whether no more packets are handled, because too many of the client's effects are unfinished.
    #[inline]
    pub(super) fn is_backpressured(&self) -> bool {
        self.accepted.as_ref().is_some_and(|client| client.effects.is_full())
    }

    /// Whether a stream with this buffered input is not read. A large packet that would only wait stays in
    /// the transport.
    #[inline]
    pub(super) fn is_read_paused(&self, unread: &[u8]) -> bool {
        self.is_backpressured()
            || (unread.len() >= PARTIAL_BYTES_MAX
                && (unread[0] != UNSTORED_PUBLISH || self.has_waiting_requests())
                && self.accepted.as_ref().is_some_and(|client| !client.subscriptions.has_room()))
    }

    /// Publishes the size of this client's unfinished packets, and of the input behind them.
    #[inline]
    pub(super) fn report_pending_bytes(&mut self) {
        let mut bytes = self.accepted.as_ref().map_or(0, |client| client.effects.bytes());
        if bytes > 0 || self.was_backpressured {
            bytes += self.unread.len() + self.sum_over_streams(|stream| stream.unread.len());
        }
        self.set_pending_bytes(bytes as u64);
    }

    #[inline]
    pub(super) fn set_pending_bytes(&mut self, bytes: u64) {
        let before = std::mem::replace(&mut self.pending_bytes, bytes);
        if before != bytes {
            self.server.pending_bytes.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
        }
    }

    /// Returns whether the connection has closed behind packets that make no progress. Schedules the next check.
    #[inline]
    pub(super) fn check_abandoned(&mut self, now: ClockReading, progress: MadeProgress) -> bool {
        if self.final_input_left == 0 && self.has_waited_too_long_for_budget(now) {
            return true;
        }
        let Some(client) = &mut self.accepted else { return false };
        let awaits_storage = !self.responses.is_empty() || client.effects.has_started();
        let is_waiting = self.was_backpressured
            || client.effects.has_waiting()
            || (awaits_storage && !self.session.wants_bytes());
        if progress || !is_waiting || self.final_input_left > 0 {
            client.abandon_at = None;
            return false;
        }
        let is_due = client.abandon_at.take_if(|at| *at <= now.boot).is_some();
        client.abandon_at.get_or_insert(now.boot + ABANDON_TIMEOUT_MS);
        is_due && (self.session.is_closed() || self.stream.is_closed_by_peer())
    }

    /// Keeps a device that reconnects faster than its budget refills from accumulating connections.
    #[inline]
    fn has_waited_too_long_for_budget(&self, now: ClockReading) -> bool {
        self.session.awaits_budget_since().is_some_and(|since| {
            let waited = now.boot.saturating_sub(since.0);
            if self.session.awaits_turn() {
                // The queue is served in order, and a client that reconnected would lose its place.
                return waited >= BUDGET_TIMEOUT_MS && self.stream.is_closed_by_peer();
            }
            waited >= BUDGET_TIMEOUT_MS || (waited >= ABANDON_TIMEOUT_MS && self.stream.is_closed_by_peer())
        })
    }

    /// Discards the input of an abandoned connection. A normal DISCONNECT in it still cancels the will.
    pub(super) async fn discard_input(&mut self) {
        let Some(entry) = self.accepted.as_ref().map(|client| client.registered.entry()) else { return };
        let device = entry.qualified_device();
        if self.session.awaits_budget_since().is_none() {
            let why = Explanation::new(Cause::Unavailable, ABANDONED);
            self.server.record_rejection(entry.address, Some(entry.shown_id()), &why, device);
        }
        let Some(version) = self.session.version() else { return };
        let is_normal = loop {
            if let Some(is_normal) =
                skip_to_disconnect(&mut self.unread, version, &self.server.session_config)
            {
                break is_normal;
            }
            if !matches!(poll_fn(|cx| self.read_once(cx)).await, Ok(1..)) {
                break false;
            }
        };
        if let Some(client) = &mut self.accepted {
            client.is_will_void |= is_normal;
        }
    }
}

/// Returns whether the input ends with a normal DISCONNECT, or `None` if more input is needed.
fn skip_to_disconnect(
    input: &mut BytesMut,
    version: Version,
    config: &revoq_session::Config,
) -> Option<bool> {
    loop {
        match peek(input, config.packet_size_max) {
            Ok(Peek::Frame(size)) if PacketType::of(input[0]) == Some(PacketType::Disconnect) => {
                let packet = decode(input.split_to(size).freeze(), version);
                return Some(
                    matches!(packet, Ok(Packet::Disconnect(last)) if last.reason == ReasonCode::Success),
                );
            }
            Ok(Peek::Frame(size)) => input.advance(size),
            Ok(Peek::Need(_)) => return None,
            Err(_) => return Some(false),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_normal_disconnect_in_discarded_input_cancels_the_will() {
        let ends: [(&[u8], _); 4] =
            [(&[], None), (&[0xe0], None), (&[0xe0, 0], Some(true)), (&[0xe0, 1, 4], Some(false))];
        for (end, expected) in ends {
            let mut input = BytesMut::from(&[0x30_u8, 6, 0, 1, b't', 0, 0xe0, 0][..]);
            input.extend_from_slice(end);
            assert_eq!(
                skip_to_disconnect(&mut input, Version::V5, &revoq_session::Config::default()),
                expected
            );
        }
    }
}
