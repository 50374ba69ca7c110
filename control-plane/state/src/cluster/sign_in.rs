//! Console sign-in.
//!
//! An administrator requests a link. The first browser to open it within a minute is signed in as that
//! administrator, and then authenticates with a cookie. Only the fingerprints of the two secrets are stored.

use minicbor::{Decode, Encode};
use revoq_credentials::{Fingerprint, Millis};

/// A step in the life of a console session.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum SignInStep {
    /// Creates a sign-in link.
    #[n(0)]
    Offer {
        /// The link's fingerprint.
        #[n(0)]
        link: Fingerprint,
        /// The fingerprint of the requesting administrator's certificate.
        #[n(1)]
        certificate: Fingerprint,
        /// When the link expires.
        #[n(2)]
        not_after: Millis,
    },
    /// Redeems the single-use link.
    #[n(1)]
    Redeem {
        /// The link's fingerprint.
        #[n(0)]
        link: Fingerprint,
        /// The cookie's fingerprint.
        #[n(1)]
        cookie: Fingerprint,
        /// When the session expires.
        #[n(2)]
        not_after: Millis,
    },
    /// Records activity in the session.
    #[n(2)]
    Use {
        /// The cookie's fingerprint.
        #[n(0)]
        cookie: Fingerprint,
    },
    /// Signs the user out.
    #[n(3)]
    End {
        /// The cookie's fingerprint.
        #[n(0)]
        cookie: Fingerprint,
    },
}
