//! The connection state and last disconnect of a device.

use revoq_credentials::Cause;
use revoq_rows::{ReadError, Reader, decode_row};

use super::row;
use crate::records::{DisconnectRow, ExpiredSession, SessionRow};
use crate::{Client, keys, stored_text};

/// The maximum number of sessions that are read for one device.
const DEVICE_SESSIONS_MAX: usize = 100;

/// A summary of a device's sessions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DevicePresence {
    /// Whether any of its clients is connected.
    pub is_connected: bool,
    /// The latest disconnect of any of its clients, even if that client has reconnected.
    pub last_disconnect: Option<LastDisconnect>,
    /// The client IDs of its persistent sessions, connected or not, in order.
    pub persistent_clients: Vec<String>,
}

/// The end of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastDisconnect {
    /// When the log recorded it, in milliseconds since the Unix epoch.
    pub time: u64,
    /// As in presence events, or `unknown` if it precedes
    /// [`UpgradeRule::LastDisconnects`](crate::UpgradeRule::LastDisconnects).
    pub reason: String,
    /// As in [`DetachCommand`](crate::DetachCommand); empty if there is none.
    pub detail: String,
    /// The cause that `detail` describes.
    pub cause: Option<Cause>,
}

/// Summarizes a device's ended sessions, and the first 100 of its current sessions by client ID.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn device_presence(reader: &dyn Reader, tenant: &str, device: &str) -> Result<DevicePresence, ReadError> {
    let mut presence = DevicePresence::default();
    let mut last = row::<DisconnectRow>(reader, &keys::last_disconnect(tenant, device))?;
    let below = keys::session(&Client { tenant, device, id: "" });
    for (key, bytes) in reader.scan_prefix(below, DEVICE_SESSIONS_MAX)? {
        let session: SessionRow = decode_row(&key, &bytes)?;
        presence.is_connected |= session.holder.is_some();
        last = last.max(session.last_disconnect());
        if session.expiry_s > 0 {
            presence.persistent_clients.push(keys::client(&key)?.id.to_owned());
        }
    }
    presence.last_disconnect = last.map(|DisconnectRow { time, reason, detail, cause, .. }| {
        let cause = cause.map(|cause| *cause).or_else(|| stored_text::disconnect(&detail));
        LastDisconnect { time, reason, detail, cause }
    });
    Ok(presence)
}

/// Returns the device's latest session that expired with queued messages, unless its client ID has a session with
/// a longer expiry interval.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn expired_session(
    reader: &dyn Reader,
    tenant: &str,
    device: &str,
) -> Result<Option<ExpiredSession>, ReadError> {
    let Some(expired) = row::<ExpiredSession>(reader, &keys::expired_session(tenant, device))? else {
        return Ok(None);
    };
    let current =
        row::<SessionRow>(reader, &keys::session(&Client { tenant, device, id: &expired.client_id }))?;
    Ok(current.is_none_or(|current| current.expiry_s <= expired.expiry_s).then_some(expired))
}
