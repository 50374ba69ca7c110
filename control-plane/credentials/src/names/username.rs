//! Usernames.

use std::str::FromStr;

use minicbor::{Decode, Decoder, decode};

use super::device_name::{is_invisible, visible};
use super::{NameError, TenantName, text};
use crate::features::Feature;

const CHARACTERS_MAX: usize = 128;

text!(
    /// The name of a password within its tenant: 1 to 128 Unicode characters, none of them invisible. Slashes
    /// and interior spaces are allowed.
    ///
    /// Usernames are never normalized. Other brokers compare them byte for byte, so two spellings in an
    /// imported file are two users.
    Username
);

impl Username {
    /// The maximum length in bytes.
    pub const LENGTH_MAX: usize = 4 * CHARACTERS_MAX;

    /// Parses a client's username: `tenant/username`, or a username in the `home` tenant. The tenant ends at
    /// the first slash. Returns `None` if either name is invalid.
    pub fn within(text: &str, home: TenantName) -> Option<(TenantName, Username)> {
        match text.split_once('/') {
            Some((tenant, username)) => Some((tenant.parse().ok()?, username.parse().ok()?)),
            None => Some((home, text.parse().ok()?)),
        }
    }

    /// Whether the username is ASCII without spaces and slashes.
    pub fn is_plain(&self) -> bool {
        self.0.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/')
    }

    /// Whether the username has a decomposed accent or an unusual space, which typing it would not reproduce.
    pub fn has_lookalike(&self) -> bool {
        !unicode_normalization::is_nfc(&self.0) || self.0.contains(|c: char| c.is_whitespace() && c != ' ')
    }

    /// The feature that this username requires, or `None` if every release accepts it.
    pub fn feature(&self) -> Option<Feature> {
        (!self.is_plain()).then_some(Feature::ImportedPasswords)
    }
}

impl FromStr for Username {
    type Err = NameError;

    fn from_str(value: &str) -> Result<Username, NameError> {
        let has_valid_length = (1..=CHARACTERS_MAX).contains(&value.chars().count());
        if has_valid_length && value.trim() == value && !value.contains(is_invisible) {
            return Ok(Username(value.into()));
        }
        let rule = "1 to 128 characters, none of them invisible, with no space at either end";
        Err(NameError::new("username", &visible(value), rule))
    }
}

impl<'b, C> Decode<'b, C> for Username {
    fn decode(d: &mut Decoder<'b>, _: &mut C) -> Result<Username, decode::Error> {
        d.str()?.parse().map_err(|error: NameError| decode::Error::message(error))
    }
}
