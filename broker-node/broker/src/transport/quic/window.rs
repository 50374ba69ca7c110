//! The receive window of a connection, which is the input that its client can make the node buffer.

use std::sync::Arc;

use quinn::VarInt;

use super::WINDOW;
use crate::pool::TenantAccount;

/// The receive window with which a QUIC connection starts, in bytes. It grows to the windows of its streams once the
/// client uses a quarter of it at once, or one of several streams must wait.
pub(crate) const INITIAL_WINDOW: u32 = 16 * 1024; // limit: connections

/// Grows a connection's window on demand, at its tenant's expense.
#[derive(Default)]
pub(crate) struct ReceiveWindow {
    is_too_small: bool,
    /// The bytes beyond [`INITIAL_WINDOW`]. QUIC cannot take credit back, so they count until the connection ends.
    granted: u32,
    account: Option<Arc<TenantAccount>>,
}

impl ReceiveWindow {
    /// Records that this many bytes were read at once.
    #[inline]
    pub(crate) fn record_read(&mut self, bytes: usize) {
        self.is_too_small |= bytes >= INITIAL_WINDOW as usize / 4;
    }

    /// Records that a stream is not read, so that its input could use up the window of the others.
    pub(crate) fn record_stall(&mut self) {
        self.is_too_small = true;
    }

    /// Enlarges the window if it is too small. Returns `false` if the tenant has no room for that.
    pub(super) fn grow(
        &mut self,
        connection: &quinn::Connection,
        streams: u32,
        account: &Arc<TenantAccount>,
    ) -> bool {
        let wanted = WINDOW * streams - INITIAL_WINDOW;
        if !std::mem::take(&mut self.is_too_small) || wanted <= self.granted {
            return true;
        }
        if !account.try_resize(self.granted as usize, wanted as usize) {
            return false;
        }
        self.granted = wanted;
        self.account = Some(account.clone());
        connection.set_receive_window(VarInt::from_u32(INITIAL_WINDOW + wanted));
        true
    }
}

impl Drop for ReceiveWindow {
    fn drop(&mut self) {
        if let Some(account) = &self.account {
            account.resize(self.granted as usize, 0);
        }
    }
}
