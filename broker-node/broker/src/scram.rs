//! The server side of SCRAM-SHA-256 (RFC 5802, RFC 7677), without channel binding. It performs no I/O.
//!
//! ```text
//!   client                                   server
//!     n,,n=pump,r=abc                ──▶       ClientFirstMessage::parse
//!     r=abcXYZ,s=…,i=10000           ◀──       ScramExchange::challenge
//!     c=biws,r=abcXYZ,p=…            ──▶       ScramExchange::verify
//!     v=…                            ◀──
//! ```
//!
//! The server never sees the password, or anything with which it could log in elsewhere.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

/// The SASL mechanism name, which is also the MQTT Authentication Method.
pub(crate) const METHOD: &str = "SCRAM-SHA-256";
/// The maximum size of a client's SCRAM-SHA-256 message. A larger one is rejected with 0x87.
///
/// It fits the longest username and nonce.
const MESSAGE_BYTES_MAX: usize = 2_048; // limit: client-input
/// The maximum size of a client's SCRAM-SHA-256 nonce.
const NONCE_BYTES_MAX: usize = 256; // limit: client-input
const KEY_BYTES: usize = 32;

/// The client's first message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ClientFirstMessage<'a> {
    /// The GS2 header, such as `n,,`, which the client's final message repeats.
    gs2_header: &'a str,
    /// The rest of the message: `client-first-message-bare`.
    bare: &'a str,
    pub(crate) username: String,
    nonce: &'a str,
}

impl<'a> ClientFirstMessage<'a> {
    /// Returns `None` if the message is malformed, or requests channel binding, another user's authorization
    /// identity or a mandatory extension.
    pub(crate) fn parse(message: &'a [u8]) -> Option<ClientFirstMessage<'a>> {
        let message = text(message)?;
        let (flag, rest) = message.split_once(',')?;
        let (authorization, bare) = rest.split_once(',')?;
        if flag != "n" && flag != "y" {
            return None;
        }
        let mut attributes = bare.split(',');
        // A mandatory extension, `m=`, would come before the name.
        let username = saslname(attributes.next()?.strip_prefix("n=")?)?;
        let nonce = attributes.next()?.strip_prefix("r=")?;
        let is_same_user = match authorization {
            "" => true,
            other => saslname(other.strip_prefix("a=")?)? == username,
        };
        let is_nonce_valid =
            (1..=NONCE_BYTES_MAX).contains(&nonce.len()) && nonce.bytes().all(|b| b.is_ascii_graphic());
        let gs2_header = &message[..message.len() - bare.len()];
        (is_same_user && is_nonce_valid && attributes.all(is_attribute)).then_some(ClientFirstMessage {
            gs2_header,
            bare,
            username,
            nonce,
        })
    }
}

fn text(message: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(message).ok()?;
    (message.len() <= MESSAGE_BYTES_MAX && !text.contains('\0')).then_some(text)
}

/// Decodes a `saslname`, in which `=2C` is a comma and `=3D` is an equals sign.
fn saslname(encoded: &str) -> Option<String> {
    let mut parts = encoded.split('=');
    let mut name = parts.next()?.to_owned();
    for part in parts {
        let (character, rest) = match part.get(..2)? {
            "2C" => (',', &part[2..]),
            "3D" => ('=', &part[2..]),
            _ => return None,
        };
        name.push(character);
        name.push_str(rest);
    }
    (!name.is_empty()).then_some(name)
}

/// Returns whether the text has the form `x=…` of an optional extension. Such extensions are ignored.
fn is_attribute(text: &str) -> bool {
    matches!(text.as_bytes(), [letter, b'=', _, ..] if letter.is_ascii_alphabetic())
}

/// An exchange that is waiting for the client's final message.
#[derive(Debug)]
pub(crate) struct ScramExchange {
    /// The expected `c=` and `r=` attributes of the client's final message.
    expected: String,
    /// The messages so far, which form the signed `AuthMessage`.
    messages: String,
}

impl ScramExchange {
    /// Builds the server's first message, with the salt and iteration count for hashing the password. `nonce`
    /// is the server's nonce. It must consist of Base64 characters, and must never be reused.
    pub(crate) fn challenge(
        first: &ClientFirstMessage<'_>,
        nonce: &str,
        salt: &[u8],
        iterations: u32,
    ) -> (ScramExchange, Bytes) {
        let nonce = format!("{}{nonce}", first.nonce);
        let challenge = format!("r={nonce},s={},i={iterations}", STANDARD.encode(salt));
        let expected = format!("c={},r={nonce}", STANDARD.encode(first.gs2_header));
        let messages = format!("{},{challenge},", first.bare);
        (ScramExchange { expected, messages }, Bytes::from(challenge))
    }

    /// Verifies the client's final message, and returns the server's final message with its signature.
    /// Returns `None` if the message is malformed or the proof is wrong.
    pub(crate) fn verify(
        mut self,
        message: &[u8],
        stored_key: &[u8; KEY_BYTES],
        server_key: &[u8; KEY_BYTES],
    ) -> Option<Bytes> {
        let (unproven, proof) = text(message)?.rsplit_once(",p=")?;
        let extensions = unproven.strip_prefix(self.expected.as_str())?;
        let extensions_valid =
            extensions.is_empty() || extensions.strip_prefix(',')?.split(',').all(is_attribute);
        let mut client_key: [u8; KEY_BYTES] = STANDARD.decode(proof).ok()?.try_into().ok()?;
        self.messages.push_str(unproven);
        let sign = |key: &[u8]| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), self.messages.as_bytes());
        for (byte, mask) in client_key.iter_mut().zip(sign(stored_key).as_ref()) {
            *byte ^= mask;
        }
        let right = verify_slices_are_equal(digest(&SHA256, &client_key).as_ref(), stored_key).is_ok();
        let signature = STANDARD.encode(sign(server_key));
        (right && extensions_valid).then(|| Bytes::from(format!("v={signature}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example from RFC 7677 section 3, with the password `pencil`.
    const FIRST: &[u8] = b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
    const NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";
    const CHALLENGE: &str =
        "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
    const LAST: &str = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
                        p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
    const SIGNATURE: &str = "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=";

    fn key(digits: &str) -> [u8; 32] {
        hex::FromHex::from_hex(digits).expect("hexadecimal")
    }

    fn verify(last: &str) -> Option<Bytes> {
        let first = ClientFirstMessage::parse(FIRST).expect("a valid message");
        assert_eq!(first.username, "user");
        let salt = STANDARD.decode(SALT).expect("Base64");
        let (exchange, challenge) = ScramExchange::challenge(&first, NONCE, &salt, 4_096);
        assert_eq!(challenge, CHALLENGE);
        let stored_key = key("586e5df283e6dceb5c3e791d8b8528ec191e664045ce971792e2e6b5bb13e2a6");
        let server_key = key("c1f3cbc1c13a9d35a14c0990eed97629ea225863e566a4314ab99f3f00e5d9d5");
        exchange.verify(last.as_bytes(), &stored_key, &server_key)
    }

    #[test]
    fn the_rfc_7677_example_is_verified() {
        assert_eq!(verify(LAST).expect("the proof is right"), SIGNATURE);
    }

    #[test]
    fn invalid_final_messages_are_rejected() {
        for (what, last) in [
            ("another proof", LAST.replace("dHzb", "dHzc")),
            ("another nonce", LAST.replace("r=rOpr", "r=rOps")),
            ("a shorter nonce", LAST.replace("$k0,", "$k,")),
            ("another binding", LAST.replace("biws", "eSws")),
            ("no proof", LAST.split_once(",p=").expect("a proof").0.to_owned()),
            ("an empty proof", "c=biws,r=x,p=".to_owned()),
            ("a proof that is not Base64", LAST.replace("dHzb", "d?zb")),
            ("a longer proof", format!("{LAST}AAAA")),
            ("an extension without a name", LAST.replace(",p=", ",oops,p=")),
            ("an extension that was not signed", LAST.replace(",p=", ",x=y,p=")),
            ("an empty message", String::new()),
        ] {
            assert_eq!(verify(&last), None, "{what}");
        }
    }

    #[test]
    fn only_valid_first_messages_are_parsed() {
        let username =
            |message: &str| ClientFirstMessage::parse(message.as_bytes()).map(|first| first.username);
        for (message, name) in [
            ("n,,n=user,r=x", "user"),
            ("y,,n=user,r=x", "user"),
            ("n,a=user,n=user,r=x", "user"),
            ("n,a=a=2Cb,n=a=2Cb,r=x", "a,b"),
            ("n,,n=a=3Db=2C,r=x", "a=b,"),
            ("n,,n=user,r=x,z=later", "user"),
            ("n,,n=acme/ü,r=x", "acme/ü"),
        ] {
            assert_eq!(username(message).as_deref(), Some(name), "{message}");
        }
        for message in [
            "",
            "n",
            "n,,",
            "n,,n=user",
            "n,,n=,r=x",
            "n,,n=user,r=",
            "n,,r=x,n=user",
            "n,,n=a=2cb,r=x",
            "n,,n=a=,r=x",
            "n,,n=a=2,r=x",
            "n,,n=us\0er,r=x",
            "n,,n=user,r=a\tb",
            "n,,n=user,r=ü",
            "n,,m=x,n=user,r=x",
            "n,,n=user,r=x,oops",
            "n,,n=user,r=x,",
            "n,a=root,n=user,r=x",
            "n,user,n=user,r=x",
            "p=tls-exporter,,n=user,r=x",
            "p,,n=user,r=x",
            "N,,n=user,r=x",
            &format!("n,,n=user,r={}", "x".repeat(257)),
            &format!("n,,n={},r=x", "x".repeat(2_048)),
        ] {
            assert_eq!(username(message), None, "{message:?}");
        }
        assert_eq!(ClientFirstMessage::parse(b"n,,n=\xff,r=x"), None);
    }
}
