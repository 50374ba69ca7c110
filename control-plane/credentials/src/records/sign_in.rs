//! The console sign-in of an administrator.

use minicbor::{Decode, Encode};

use crate::ids::{Fingerprint, Millis};

/// The idle timeout of a console session, in milliseconds.
pub const IDLE_TIMEOUT_MS: u64 = 30 * 60_000;
/// The minimum interval between updates of a session's last use, in milliseconds.
pub const USE_RESOLUTION_MS: u64 = 60_000;

/// A console session, or a sign-in link that has not been opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct ConsoleSignIn {
    /// The fingerprint of the current secret: first the link's, then the cookie's.
    #[n(0)]
    pub fingerprint: Fingerprint,
    /// The fingerprint of the administrator's certificate. The session ends when that certificate is no
    /// longer valid.
    #[n(1)]
    pub certificate: Fingerprint,
    /// When the link or session expires, regardless of activity.
    #[n(2)]
    pub not_after: Millis,
    /// When the session was last used; `None` if the link has not been opened.
    #[n(3)]
    pub used: Option<Millis>,
}

impl ConsoleSignIn {
    /// Whether the link or session has expired.
    #[must_use]
    pub fn has_ended(&self, now: Millis) -> bool {
        now > self.not_after || self.used.is_some_and(|used| now > used.plus(IDLE_TIMEOUT_MS))
    }
}
