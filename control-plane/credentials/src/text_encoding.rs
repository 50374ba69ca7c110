//! Decodes text in the encodings that common editors and shells write.

use std::borrow::Cow;
use std::io;

/// Decodes UTF-8 with an optional byte-order mark, or UTF-16 with a byte-order mark, as PowerShell writes it.
/// The result is [`normalized`].
///
/// # Errors
/// [`io::ErrorKind::InvalidData`], with the line number, for any other encoding. The encoding is never
/// guessed.
pub fn text(content: &[u8]) -> io::Result<Cow<'_, str>> {
    decode(content, false)
}

/// Like [`text`], for PEM, whose explanatory text may be in any superset of ASCII (RFC 7468 section 5.2). Such text, which
/// OpenSSL writes for a PKCS#12 file, is left undecoded. Within a block, it makes the block invalid.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`] for binary data, or UTF-16 without a byte-order mark.
pub fn pem_text(content: &[u8]) -> io::Result<Cow<'_, str>> {
    decode(content, true)
}

fn decode(content: &[u8], needs_only_ascii: bool) -> io::Result<Cow<'_, str>> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(content);
    let undecoded = text.find(char::REPLACEMENT_CHARACTER).filter(|_| is_malformed && !needs_only_ascii);
    let problem = match (text.find('\0'), undecoded) {
        (Some(at), _) => Some((at, "contains NUL (binary data, or UTF-16 without a byte-order mark)")),
        (None, Some(at)) => Some((at, "is neither UTF-8 nor UTF-16 with a byte-order mark")),
        (None, None) => None,
    };
    if let Some((at, problem)) = problem {
        let reason = format!("line {} {problem}; save the file as UTF-8", line_at(&text, at));
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    Ok(match normalized(&text) {
        Cow::Owned(changed) => changed.into(),
        Cow::Borrowed(_) => text,
    })
}

/// Converts line endings to `\n`, and drops the byte-order marks that start lines, as in files that were concatenated or
/// pasted.
#[must_use]
pub fn normalized(text: &str) -> Cow<'_, str> {
    if !text.contains(['\r', '\u{feff}']) {
        return text.into();
    }
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    text.split_inclusive('\n').map(|line| line.trim_start_matches('\u{feff}')).collect()
}

/// Returns the one-based number of the line that contains offset `byte`.
#[must_use]
pub fn line_at(text: &str, byte: usize) -> usize {
    let before = text.get(..byte).unwrap_or(text).replace("\r\n", "\n");
    1 + before.matches(['\r', '\n']).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16_of(text: &str, mark: &[u8], bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        mark.iter().copied().chain(text.encode_utf16().flat_map(bytes)).collect()
    }

    #[test]
    fn all_supported_encodings_decode_to_the_same_text() {
        let plain = "# Gerät № 5 😀\nname = 'a'\n";
        for saved in [
            plain.as_bytes().to_vec(),
            ["\u{feff}", plain].concat().into_bytes(),
            plain.replace('\n', "\r\n").into_bytes(),
            plain.replace('\n', "\r").into_bytes(),
            plain.replace("\nname", "\n\u{feff}name").into_bytes(),
            utf16_of(plain, &[0xff, 0xfe], u16::to_le_bytes),
            utf16_of(&plain.replace('\n', "\r\n"), &[0xfe, 0xff], u16::to_be_bytes),
        ] {
            assert_eq!(text(&saved).expect("a supported encoding"), plain, "{saved:?}");
        }
        assert_eq!(text(b"").expect("empty"), "");
    }

    #[test]
    fn unsupported_encodings_are_rejected_with_the_line_number() {
        let unmarked = utf16_of("a\nb\n", &[], u16::to_le_bytes);
        for (saved, expected) in [
            (&b"name = 'a'\r\n\r\ncity = 'K\xf6ln'\r\n"[..], "line 3 is neither UTF-8 nor UTF-16"),
            (b"a\r\r\xe9", "line 3 "),
            (b"\xff\xfea\0\n\0\x00\xd8", "line 2 is neither"),
            (b"\xff\xfea\0\n\0b", "line 2 is neither"),
            (&unmarked, "line 1 contains NUL (binary data, or UTF-16 without a byte-order mark)"),
            (b"\xff\xfe\0\0a\0\0\0", "line 1 contains NUL"),
        ] {
            let error = text(saved).expect_err(expected);
            assert_eq!(error.kind(), io::ErrorKind::InvalidData);
            let error = error.to_string();
            assert!(error.starts_with(expected) && error.ends_with("save the file as UTF-8"), "{error}");
        }
    }
}
