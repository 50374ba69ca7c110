//! Decodes text in the encodings that common editors and shells write.

use std::borrow::Cow;
use std::io;

/// Decodes UTF-8 with an optional byte-order mark, or UTF-16 with a byte-order mark, as PowerShell writes it.
/// CRLF and CR line endings are converted to `\n`.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`], with the line number, for any other encoding. The encoding is never
/// guessed.
pub fn text(content: &[u8]) -> io::Result<Cow<'_, str>> {
    let (text, undecoded) = decode(content);
    let problem = match (text.find('\0'), undecoded) {
        (Some(at), _) => Some((at, "contains NUL (binary data, or UTF-16 without a byte-order mark)")),
        (None, Some(at)) => Some((at, "is neither UTF-8 nor UTF-16 with a byte-order mark")),
        (None, None) => None,
    };
    if let Some((at, problem)) = problem {
        let reason = format!("line {} {problem}; save the file as UTF-8", line_at(&text, at));
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    if !text.contains('\r') {
        return Ok(text);
    }
    Ok(Cow::Owned(text.replace("\r\n", "\n").replace('\r', "\n")))
}

/// A lossy variant of [`text`] for ASCII formats such as PEM, where the surrounding text may be in any
/// encoding.
#[must_use]
pub fn loose_text(content: &[u8]) -> String {
    // Dropping NULs recovers ASCII from UTF-16 that has no byte-order mark.
    decode(content).0.replace('\0', "")
}

/// Returns the one-based number of the line that contains offset `byte`.
#[must_use]
pub fn line_at(text: &str, byte: usize) -> usize {
    let before = text.get(..byte).unwrap_or(text).replace("\r\n", "\n");
    1 + before.matches(['\r', '\n']).count()
}

/// Decodes `content`, replacing invalid sequences with U+FFFD. Also returns the offset of the first
/// replacement.
fn decode(content: &[u8]) -> (Cow<'_, str>, Option<usize>) {
    match content {
        [0xff, 0xfe, units @ ..] => utf16(units, u16::from_le_bytes),
        [0xfe, 0xff, units @ ..] => utf16(units, u16::from_be_bytes),
        _ => {
            let content = content.strip_prefix(b"\xef\xbb\xbf").unwrap_or(content);
            let undecoded = std::str::from_utf8(content).err().map(|error| error.valid_up_to());
            (String::from_utf8_lossy(content), undecoded)
        }
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> (Cow<'static, str>, Option<usize>) {
    let (units, half) = bytes.as_chunks();
    // Treat a trailing odd byte as an unpaired surrogate, so that it is reported as invalid.
    let half = (!half.is_empty()).then_some(0xd800);
    let mut text = String::with_capacity(units.len());
    let mut undecoded = None;
    for character in char::decode_utf16(units.iter().copied().map(unit).chain(half)) {
        if character.is_err() {
            undecoded.get_or_insert(text.len());
        }
        text.push(character.unwrap_or(char::REPLACEMENT_CHARACTER));
    }
    (Cow::Owned(text), undecoded)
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
