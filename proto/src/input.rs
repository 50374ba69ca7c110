//! Reads user-supplied files: certificates, keys, passwords and configuration. Their size is limited, and the
//! text encodings of common editors and shells are accepted.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use serde::de::DeserializeOwned;

/// The maximum file size in bytes. No certificate, key, password or configuration file is larger.
pub const SIZE_MAX: u64 = 1 << 20;

/// Characters that web pages and word processors insert, and that look like TOML's spaces and quotes.
const LOOKALIKES: [char; 7] =
    ['\u{a0}', '\u{200b}', '\u{feff}', '\u{2018}', '\u{2019}', '\u{201c}', '\u{201d}'];

/// Reads a file. An endless device such as `/dev/zero` is rejected as too large.
///
/// # Errors
/// I/O errors, and [`io::ErrorKind::InvalidData`] if the file exceeds [`SIZE_MAX`].
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    take(File::open(path)?)
}

/// Like [`read`], but for an open source such as standard input.
///
/// # Errors
/// See [`read`].
pub fn take(source: impl Read) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    source.take(SIZE_MAX + 1).read_to_end(&mut content)?;
    if content.len() as u64 > SIZE_MAX {
        let reason = "larger than 1 MiB: too large for a certificate, key, password or configuration";
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    Ok(content)
}

/// Reads a file and decodes it with [`text`].
///
/// # Errors
/// See [`read`] and [`text`].
pub fn read_text(path: &Path) -> io::Result<String> {
    Ok(text(&read(path)?)?.into_owned())
}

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

/// Parses TOML.
///
/// # Errors
/// A message with the line number and the problem. It does not quote the line, which may contain a token or
/// key.
pub fn toml<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    toml::from_str(text).map_err(|error| {
        let message = error.message().trim_end();
        // The span of a missing-key error covers the whole text, so there is no line to report.
        let Some(span) = error.span().filter(|span| span.len() < text.len()) else {
            return message.to_owned();
        };
        let number = line_at(text, span.start);
        let line = text.lines().nth(number - 1).unwrap_or_default();
        let lookalike = line.chars().find(|character| LOOKALIKES.contains(character));
        let hint = lookalike.map_or(String::new(), |found| {
            format!(
                "; the line contains the character U+{:04X}: retype its spaces and quotes",
                u32::from(found)
            )
        });
        format!("line {number}: {message}{hint}")
    })
}

/// Returns the one-based number of the line that contains offset `byte`.
pub(crate) fn line_at(text: &str, byte: usize) -> usize {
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
    let (mut text, mut undecoded) = (String::with_capacity(units.len()), None);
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

    #[test]
    fn endless_input_is_rejected() {
        let error = read(Path::new("/dev/zero")).expect_err("too large").to_string();
        assert!(error.starts_with("larger than 1 MiB"), "{error}");
        let whole = vec![b'x'; 1 << 20];
        assert_eq!(take(&whole[..]).expect("exactly the limit").len(), 1 << 20);
    }

    #[test]
    fn toml_errors_give_the_line_number_but_not_its_content() {
        for (file, expected) in [
            ("a = 1\ntoken = secret\n", "line 2: "),
            ("a = 1\ntoken\u{a0}= 'secret'\n", "U+00A0"),
            ("a = 1\ntoken = \u{201c}secret\u{201d}\n", "U+201C"),
            ("token = 'secret\n", "line 1: "),
            ("a = 1\n[b]\na = 'secret'\na = 'secret'\n", "line 4: duplicate key"),
        ] {
            let error = toml::<toml::Table>(file).expect_err(file);
            assert!(error.starts_with("line ") && error.contains(expected), "{file:?}: {error}");
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
