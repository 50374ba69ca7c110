//! Reads user-supplied files: certificates, keys, passwords and configuration. Their size is limited, and the
//! text encodings of common editors and shells are accepted.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use revoq_credentials::text_encoding::line_at;
pub use revoq_credentials::text_encoding::{normalized, pem_text, text};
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

/// Reads a file and decodes it with [`pem_text`].
///
/// # Errors
/// See [`read`] and [`pem_text`].
pub fn read_pem(path: &Path) -> io::Result<String> {
    Ok(pem_text(&read(path)?)?.into_owned())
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

#[cfg(test)]
mod tests {
    use super::*;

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
