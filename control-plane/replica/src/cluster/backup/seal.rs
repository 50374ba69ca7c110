//! Authenticated encryption in chunks, which detects a truncated, reordered or modified file.
//!
//! Each file has its own key, derived from its salt. A chunk's nonce consists of the chunk's number and a
//! flag that marks the last chunk, so no nonce is reused and a chunk decrypts only at its own position. The
//! first line of the file is authenticated with every chunk.

use std::io::{BufRead, Read as _};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::rand;
use revoq_proto::backup::{LINE_BYTES_MAX, Summary};
use revoq_proto::secret::Secret;

use crate::error::Error;

const SALT_BYTES: usize = 32;
/// A chunk starts with its length. This bit of the length marks the last chunk.
const LAST: u32 = 1 << 31;
/// The maximum size of a sealed chunk. The largest row is a message, of at most 17 MiB.
const SEALED_BYTES_MAX: u32 = 32 * 1024 * 1024;

struct BackupChunkCipher {
    key: LessSafeKey,
    line: Vec<u8>,
    number: u64,
}

impl BackupChunkCipher {
    fn new(secret: &Secret, salt: &[u8], line: Vec<u8>) -> Result<BackupChunkCipher, Error> {
        let key = UnboundKey::new(&AES_256_GCM, &secret.backup_key(salt)).map_err(|_| Error::Sealed)?;
        Ok(BackupChunkCipher { key: LessSafeKey::new(key), line, number: 0 })
    }

    fn next_nonce(&mut self, is_last: bool) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[0] = u8::from(is_last);
        nonce[NONCE_LEN - 8..].copy_from_slice(&self.number.to_be_bytes());
        self.number += 1;
        Nonce::assume_unique_for_key(nonce)
    }
}

/// Writes a backup.
pub(super) struct BackupEncryptor(BackupChunkCipher);

impl BackupEncryptor {
    /// Also returns the start of the file, which precedes the first chunk.
    pub(super) fn new(secret: &Secret, summary: &Summary) -> Result<(BackupEncryptor, Vec<u8>), Error> {
        let mut salt = [0; SALT_BYTES];
        rand::fill(&mut salt).map_err(|_| Error::Randomness)?;
        let line = format!("{summary}\n").into_bytes();
        let beginning = [line.as_slice(), &salt].concat();
        Ok((BackupEncryptor(BackupChunkCipher::new(secret, &salt, line)?), beginning))
    }

    pub(super) fn seal(&mut self, mut chunk: Vec<u8>, is_last: bool) -> Result<Vec<u8>, Error> {
        let nonce = self.0.next_nonce(is_last);
        let sealed = self.0.key.seal_in_place_append_tag(nonce, Aad::from(&self.0.line), &mut chunk);
        sealed.map_err(|_| Error::Sealed)?;
        let length = u32::try_from(chunk.len()).ok().filter(|length| *length <= SEALED_BYTES_MAX);
        let length = length.ok_or_else(|| Error::corrupt("a row", "it is too long for a backup"))?;
        Ok([&(length | if is_last { LAST } else { 0 }).to_be_bytes(), chunk.as_slice()].concat())
    }
}

/// Reads a backup.
pub(super) struct BackupDecryptor<R> {
    chunks: BackupChunkCipher,
    source: R,
    is_finished: bool,
}

impl<R: BufRead> BackupDecryptor<R> {
    /// Reads the start of the file. Errors are for the operator, and do not name the file.
    pub(super) fn new(secret: &Secret, mut source: R) -> Result<(Summary, BackupDecryptor<R>), String> {
        let mut line = Vec::new();
        let limit = LINE_BYTES_MAX as u64;
        (&mut source).take(limit).read_until(b'\n', &mut line).map_err(|error| error.to_string())?;
        let summary = Summary::parse(&line).ok_or("this is not a backup, or a later release wrote it")?;
        let mut salt = [0; SALT_BYTES];
        source.read_exact(&mut salt).map_err(describe_read_error)?;
        let chunks = BackupChunkCipher::new(secret, &salt, line).map_err(|error| error.to_string())?;
        Ok((summary, BackupDecryptor { chunks, source, is_finished: false }))
    }

    /// Returns the next chunk, or `None` after the last.
    pub(super) fn next(&mut self) -> Result<Option<Vec<u8>>, String> {
        if self.is_finished {
            return Ok(None);
        }
        let mut length = [0; 4];
        self.source.read_exact(&mut length).map_err(describe_read_error)?;
        let length = u32::from_be_bytes(length);
        let (is_last, length) = (length & LAST != 0, length & !LAST);
        if length > SEALED_BYTES_MAX {
            return Err(DECRYPTION_FAILED.to_owned());
        }
        let mut chunk = vec![0; length as usize];
        self.source.read_exact(&mut chunk).map_err(describe_read_error)?;
        let nonce = self.chunks.next_nonce(is_last);
        let opened = self.chunks.key.open_in_place(nonce, Aad::from(&self.chunks.line), &mut chunk);
        let length = opened.map_err(|_| DECRYPTION_FAILED)?.len();
        chunk.truncate(length);
        if is_last && !self.source.fill_buf().map_err(describe_read_error)?.is_empty() {
            return Err("unexpected data after the end of the backup".to_owned());
        }
        self.is_finished = is_last;
        Ok(Some(chunk))
    }
}

const DECRYPTION_FAILED: &str = "the file was modified, or the backup was taken with a different `secret`; if the \
     secret was rotated since, set `restore_secret` to the earlier one";

#[expect(clippy::needless_pass_by_value, reason = "passed to `map_err`")]
fn describe_read_error(error: std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::UnexpectedEof => "the backup is truncated".to_owned(),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use revoq_credentials::Millis;
    use revoq_proto::backup::Header;

    use super::*;

    const SECRET: &str = "0123456789abcdef0123456789abcdef";

    fn secret(text: &str) -> Secret {
        Secret::parse(text).expect("long enough")
    }

    /// Returns the start of a file and three chunks.
    fn sealed() -> Vec<Vec<u8>> {
        let header = Header { cluster: "plant".into(), revision: 7, audit: 5, time: Millis(0) };
        let summary = Summary { header, messages: Some(9) };
        let (mut sealer, beginning) = BackupEncryptor::new(&secret(SECRET), &summary).expect("seals");
        let mut seal = |text: &str, is_last| sealer.seal(text.into(), is_last).expect("seals");
        vec![beginning, seal("one", false), seal("two", false), seal("three", true)]
    }

    fn open(secret: &Secret, file: &[u8]) -> Result<Vec<String>, String> {
        let (_, mut opener) = BackupDecryptor::new(secret, file)?;
        let mut texts = Vec::new();
        while let Some(chunk) = opener.next()? {
            texts.push(String::from_utf8_lossy(&chunk).into_owned());
        }
        Ok(texts)
    }

    #[test]
    fn only_the_whole_file_opens_and_only_with_its_secret() {
        let (parts, own) = (sealed(), secret(SECRET));
        let whole = parts.concat();
        assert_eq!(open(&own, &whole).expect("opens"), ["one", "two", "three"]);
        for end in 0..whole.len() {
            open(&own, &whole[..end]).expect_err("truncated");
        }
        for at in 0..whole.len() {
            let mut changed = whole.clone();
            changed[at] ^= 1;
            open(&own, &changed).expect_err("a bit differs");
        }
        for order in [&[0, 2, 1, 3][..], &[0, 1, 3], &[0, 3], &[0, 1, 2], &[0, 1, 2, 3, 3], &[0, 1, 1, 2, 3]]
        {
            let other: Vec<u8> = order.iter().flat_map(|part| parts[*part].clone()).collect();
            open(&own, &other).expect_err("chunks are missing or moved");
        }
        let other = open(&secret(&SECRET.replace('0', "1")), &whole).expect_err("another secret");
        assert!(other.contains("a different `secret`"), "{other}");
        let mixed = [parts[0].clone(), sealed()[1].clone(), parts[2].clone(), parts[3].clone()].concat();
        open(&own, &mixed).expect_err("a chunk of another backup");
    }
}
