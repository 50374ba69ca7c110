//! The report that a connection has ended.

use std::time::{Duration, Instant};

use revoq_credentials::{Cause, DeviceName, TenantName};
use revoq_message_log::{Client, DETAIL_BYTES_MAX, DetachCommand, LogCommand, Position};
use revoq_mqtt::ClientId;

use super::{EncodedCommand, WillReport};

/// Authorizes a will again. It runs while the log client is locked, and must not call it.
pub(crate) type WillCheck = Box<dyn FnOnce(LogClock) -> WillReport + Send + Sync>;

/// The log's time in milliseconds as last reported by the leader, and when that report arrived.
#[derive(Clone, Copy, Default)]
pub(crate) struct LogClock(Option<(u64, Instant)>);

impl LogClock {
    pub(super) fn at(time: u64) -> LogClock {
        LogClock(Some((time, Instant::now())))
    }

    /// A lower bound on the log's time after `wait`. `None` until the leader has granted a lease.
    pub(crate) fn time_after(self, wait: Duration) -> Option<u64> {
        let (time, received_at) = self.0?;
        u64::try_from((received_at.elapsed() + wait).as_millis()).ok().map(|passed| time + passed)
    }
}

/// Explains the reason of a disconnect.
pub(crate) struct EndDetail {
    pub(crate) text: String,
    pub(crate) cause: Cause,
}

/// A [`DetachCommand`] apart from its will.
pub(super) struct EndReport {
    pub(super) tenant: TenantName,
    pub(super) device: Option<DeviceName>,
    pub(super) client_id: ClientId,
    pub(super) claim: Position,
    pub(super) expiry_s: u32,
    pub(super) reason: Option<&'static str>,
    pub(super) detail: Option<Box<EndDetail>>,
    pub(super) streams_opened: u32,
}

impl EndReport {
    pub(super) fn encode(&self, will: WillReport) -> EncodedCommand {
        let device = self.device.as_ref().map_or("", DeviceName::as_str);
        let command = LogCommand::Detach(DetachCommand {
            client: Client { tenant: self.tenant.as_str(), device, id: self.client_id.as_str() },
            claim: self.claim,
            expiry_s: self.expiry_s,
            is_will_void: will.is_void,
            will_check: will.check,
            reason: self.reason,
            detail: self
                .detail
                .as_ref()
                .map(|why| &why.text[..why.text.floor_char_boundary(DETAIL_BYTES_MAX)]),
            cause: self.detail.as_ref().map(|why| Box::new(why.cause.clone())),
            streams_opened: self.streams_opened,
        });
        EncodedCommand::new(&command).following(self.claim)
    }
}
