//! The `Authorization` header of a webhook or a JWKS URL.

use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use revoq_pki::Seal;

use crate::error::Error;

/// The maximum length of the `Authorization` header of a webhook or a JWKS URL.
///
/// Common servers reject longer headers.
const HEADER_BYTES_MAX: usize = 8 * 1024; // limit: webhooks

/// A decrypted header, or by default none.
#[derive(Default)]
pub struct Authorization(pub(super) HeaderMap);

impl Authorization {
    /// Checks and encrypts a value, which may start with the header's name. The error does not repeat the text.
    pub fn seal(seal: &dyn Seal, text: &str) -> Result<Vec<u8>, Error> {
        let value = match text.split_once(':') {
            Some((name, value)) if name.trim().eq_ignore_ascii_case(AUTHORIZATION.as_str()) => value.trim(),
            _ => text.trim(),
        };
        let is_printable = value.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic());
        if !is_printable || !(1..=HEADER_BYTES_MAX).contains(&value.len()) {
            let remedy = format!(
                "give one line of 1 to {HEADER_BYTES_MAX} printable ASCII characters, such as `Bearer TOKEN`"
            );
            return Err(Error::invalid("authorization", "(hidden)", remedy));
        }
        let is_scheme = ["Bearer", "Basic", "Token"].iter().any(|scheme| value.eq_ignore_ascii_case(scheme));
        if is_scheme || value.starts_with(['"', '\'']) {
            let remedy = "give one line with the credential after its scheme and no quotes around it, such as `Bearer TOKEN`";
            return Err(Error::invalid("authorization", "(hidden)", remedy));
        }
        Ok(seal.seal(value.as_bytes())?)
    }

    /// Returns the warning for a header that is sent to `url` without TLS.
    pub fn plaintext_warning(url: &str) -> Option<String> {
        let text = "the URL uses http, so anyone who can see its traffic can read the Authorization header; use https";
        url.starts_with("http:").then(|| text.to_owned())
    }

    /// The error is a text for the status of the header's owner.
    pub fn open(seal: &dyn Seal, sealed: Option<&Vec<u8>>) -> Result<Authorization, String> {
        let Some(sealed) = sealed else { return Ok(Authorization::default()) };
        let plain =
            seal.open(sealed).map_err(|error| format!("cannot decrypt the Authorization header: {error}"))?;
        let mut value = HeaderValue::from_bytes(&plain).map_err(|error| error.to_string())?;
        value.set_sensitive(true);
        Ok(Authorization(HeaderMap::from_iter([(AUTHORIZATION, value)])))
    }
}

#[cfg(test)]
mod tests {
    use revoq_pki::KeyEncryptionKey;

    use super::*;

    #[test]
    fn a_header_is_one_printable_line_within_the_limit() {
        let key = KeyEncryptionKey::generate().expect("a key");
        let longest = "x".repeat(HEADER_BYTES_MAX);
        for (text, expected) in [
            ("Bearer a:b\r\n", "Bearer a:b"),
            ("Authorization: Basic YTpi", "Basic YTpi"),
            (longest.as_str(), longest.as_str()),
        ] {
            let sealed = Authorization::seal(&key, text).expect("valid");
            assert_eq!(Authorization::open(&key, Some(&sealed)).expect("opens").0[AUTHORIZATION], expected);
        }
        for text in [
            " \n",
            "Authorization:",
            "Bearer \n",
            "\"Bearer xxx\" \r\n",
            "Bearer xxx\nxxx",
            "Bearer xxxä",
            &format!("{longest}x"),
        ] {
            let error = Authorization::seal(&key, text).expect_err(text).to_string();
            assert!(error.contains("one line") && !error.contains("xxx"), "{error}");
        }
    }
}
