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
    /// The most characters.
    pub const LENGTH_MAX: usize = 128;
    const RULE: &str = "6 to 128 printable ASCII characters, none of them a space, /, + or #";

    /// The text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for TokenText {
    type Err = NameError;

    /// The error does not repeat what was given.
    fn from_str(text: &str) -> Result<TokenText, NameError> {
        let is_taken = |byte: u8| byte.is_ascii_graphic() && !b"/+#".contains(&byte);
        let is_long_enough = (TokenText::LENGTH_MIN..=TokenText::LENGTH_MAX).contains(&text.len());
        if is_long_enough && text.bytes().all(is_taken) {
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

/// A token of a device, without its text: that is stored nowhere.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Token {
    /// Names it among the credentials: a hash of its text that the cluster's replicas alone can compute.
    #[n(0)]
    pub fingerprint: Fingerprint,
    /// The tenant.
    #[n(1)]
    pub tenant: TenantName,
    /// The owning device.
    #[n(2)]
    pub device: DeviceName,
    /// Valid until, inclusive; `None`: it does not expire.
    #[n(3)]
    pub not_after: Option<Millis>,
    /// Its own state.
    #[n(4)]
    pub status: Status,
    /// When it was made or imported.
    #[n(5)]
    pub created: Millis,
    /// When it first authenticated.
    #[n(6)]
    pub first_used: Option<Millis>,
    /// When it last authenticated; coarse, batched by the brokers.
    #[n(7)]
    pub last_used: Option<Millis>,
    /// The revision of its last change of state.
    #[n(8)]
    pub revision: Revision,
}

impl Token {
    /// The token's public identifier.
    pub fn id(&self) -> TokenId {
        TokenId::of(&self.fingerprint)
    }
}
