//! Bearer tokens for devices.

use std::fmt;
use std::str::FromStr;

use minicbor::{Decode, Encode};

use crate::ids::{Fingerprint, Millis, Revision, TokenId};
use crate::names::{DeviceName, NameError, TenantName};
use crate::state::Status;

/// The text of a device token. It is secret: `Debug` omits it, and there is no `Display`.
///
/// Some clients send it as a topic level, so it cannot contain separators or wildcards.
#[derive(Clone, PartialEq, Eq)]
pub struct TokenText(String);

impl TokenText {
    /// The minimum length. Shorter tokens are too easy to guess.
    pub const LENGTH_MIN: usize = 6;
    /// The maximum length.
    pub const LENGTH_MAX: usize = 128;
    const RULE: &str = "6 to 128 printable ASCII characters, none of them a space, /, + or #";

    /// The text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for TokenText {
    type Err = NameError;

    /// The error omits the input, which is secret.
    fn from_str(text: &str) -> Result<TokenText, NameError> {
        let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"/+#".contains(&byte);
        let is_long_enough = (TokenText::LENGTH_MIN..=TokenText::LENGTH_MAX).contains(&text.len());
        if is_long_enough && text.bytes().all(is_allowed) {
            return Ok(TokenText(text.to_owned()));
        }
        let shown = format!("… ({} characters)", text.chars().count());
        Err(NameError::new("token", &shown, TokenText::RULE))
    }
}

impl fmt::Debug for TokenText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenText(…)")
    }
}

/// A device token. Its text is never stored.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Token {
    /// Identifies the credential: a hash of the token's text that only the cluster's replicas can compute.
    #[n(0)]
    pub fingerprint: Fingerprint,
    /// The tenant.
    #[n(1)]
    pub tenant: TenantName,
    /// The owning device.
    #[n(2)]
    pub device: DeviceName,
    /// The expiry time, inclusive; `None` if the token never expires.
    #[n(3)]
    pub not_after: Option<Millis>,
    /// The token's own status, regardless of its device's.
    #[n(4)]
    pub status: Status,
    /// When the token was created or imported.
    #[n(5)]
    pub created: Millis,
    /// When the credential was first used to authenticate.
    #[n(6)]
    pub first_used: Option<Millis>,
    /// When the credential was last used. Approximate, because broker nodes report usage in batches.
    #[n(7)]
    pub last_used: Option<Millis>,
    /// The revision of the last state change.
    #[n(8)]
    pub revision: Revision,
}

impl Token {
    /// Ends the fingerprint of a bridge's token. No text has such a hash, so no client can present the token.
    const BRIDGE_MARKER: &[u8; 16] = b"revoq:for bridge";

    /// Derives the fingerprint of a token without a text, with which a bridge publishes.
    pub fn bridge_fingerprint(unique: &[u8]) -> Fingerprint {
        let mut fingerprint = Fingerprint::of(unique);
        fingerprint.0[16..].copy_from_slice(Token::BRIDGE_MARKER);
        fingerprint
    }

    /// Whether this is a [bridge's fingerprint](Token::bridge_fingerprint).
    pub fn is_for_bridge(fingerprint: &Fingerprint) -> bool {
        fingerprint.0.ends_with(Token::BRIDGE_MARKER)
    }

    /// The token's public identifier.
    pub fn id(&self) -> TokenId {
        TokenId::of(&self.fingerprint)
    }
}
