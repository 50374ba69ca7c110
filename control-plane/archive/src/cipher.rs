//! Authenticated encryption in chunks, which detects a truncated, reordered or modified file.
//!
//! Each file has its own key, derived from its salt. A chunk's nonce consists of the chunk's number and a
//! flag that marks the last chunk, so no nonce is reused and a chunk decrypts only at its own position. The
//! first line of the file is authenticated with every chunk.

use std::fmt::Display;
use std::io::{self, BufRead, Read as _};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::rand;
use revoq_proto::backup::Summary;
use revoq_proto::secret::Secret;

use crate::error::Error;

const SALT_BYTES: usize = 32;
/// A chunk starts with its length. This bit of the length marks the last chunk.
const LAST: u32 = 1 << 31;
/// The maximum size of a sealed chunk. The largest row is a message, of at most 17 MiB.
const SEALED_BYTES_MAX: u32 = 32 * 1024 * 1024;
/// The maximum length of the first line of a backup or segment, in bytes.
const LINE_BYTES_MAX: u64 = 512;

fn file_key(secret: &Secret, salt: &[u8]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &secret.backup_key(salt)).expect("the key has 32 bytes"))
}

fn nonce(number: u64, is_last: bool) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[0] = u8::from(is_last);
    nonce[NONCE_LEN - 8..].copy_from_slice(&number.to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}

/// Writes a backup or a segment.
pub struct Encryptor {
    key: LessSafeKey,
    line: Vec<u8>,
    number: u64,
}

impl Encryptor {
    /// Also returns the start of the file, which precedes the first chunk: `line` and the salt.
    pub fn new(secret: &Secret, line: &impl Display) -> Result<(Encryptor, Vec<u8>), Error> {
        let mut salt = [0; SALT_BYTES];
        rand::fill(&mut salt).map_err(|_| Error::Seal("the system provides no random numbers"))?;
        let line = format!("{line}\n").into_bytes();
        let beginning = [line.as_slice(), &salt].concat();
        Ok((Encryptor { key: file_key(secret, &salt), line, number: 0 }, beginning))
    }

    /// Returns the next chunk as it is stored. Fails if that exceeds 32 MiB.
    pub fn seal(&mut self, mut chunk: Vec<u8>, is_last: bool) -> Result<Vec<u8>, Error> {
        let sealed =
            self.key.seal_in_place_append_tag(nonce(self.number, is_last), Aad::from(&self.line), &mut chunk);
        self.number += 1;
        sealed.map_err(|_| Error::Seal("the cipher failed"))?;
        let length = u32::try_from(chunk.len()).ok().filter(|length| *length <= SEALED_BYTES_MAX);
        let length = length.ok_or(Error::Seal("a row is too long"))?;
        Ok([&(length | if is_last { LAST } else { 0 }).to_be_bytes(), chunk.as_slice()].concat())
    }
}

/// Reads the start of a backup that was taken with one of `secrets`.
pub fn open_backup<R: BufRead>(secrets: &[Secret], mut source: R) -> Result<(Summary, Decryptor<R>), String> {
    let line = read_line(&mut source)?;
    let summary = Summary::parse(&line).ok_or("this is not a backup, or a later release wrote it")?;
    Ok((summary, Decryptor::new("backup", secrets, line, source)?))
}

pub(crate) fn read_line(source: &mut impl BufRead) -> Result<Vec<u8>, String> {
    let mut line = Vec::new();
    source.take(LINE_BYTES_MAX).read_until(b'\n', &mut line).map_err(|error| error.to_string())?;
    Ok(line)
}

/// Reads the chunks of a backup or a segment. Errors are for the operator, and do not name the file.
pub struct Decryptor<R> {
    /// The kind of file, for errors.
    kind: &'static str,
    /// One key for each secret, until the first chunk has shown which is right.
    keys: Vec<LessSafeKey>,
    line: Vec<u8>,
    number: u64,
    source: R,
    is_finished: bool,
}

impl<R: BufRead> Decryptor<R> {
    /// `source` is positioned after `line`.
    pub(crate) fn new(
        kind: &'static str,
        secrets: &[Secret],
        line: Vec<u8>,
        mut source: R,
    ) -> Result<Decryptor<R>, String> {
        let mut salt = [0; SALT_BYTES];
        source.read_exact(&mut salt).map_err(read_error(kind))?;
        let keys = secrets.iter().map(|secret| file_key(secret, &salt)).collect();
        Ok(Decryptor { kind, keys, line, number: 0, source, is_finished: false })
    }

    /// Returns the next chunk, or `None` after the last.
    pub fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, String> {
        if self.is_finished {
            return Ok(None);
        }
        let mut length = [0; 4];
        self.source.read_exact(&mut length).map_err(read_error(self.kind))?;
        let length = u32::from_be_bytes(length);
        let is_last = length & LAST != 0;
        let length = length & !LAST;
        if length > SEALED_BYTES_MAX {
            return Err(self.decryption_failed());
        }
        let mut sealed = vec![0; length as usize];
        self.source.read_exact(&mut sealed).map_err(read_error(self.kind))?;
        let chunk = self.decrypt(sealed, is_last).ok_or_else(|| self.decryption_failed())?;
        if is_last && !self.source.fill_buf().map_err(read_error(self.kind))?.is_empty() {
            return Err(format!("unexpected data after the end of the {}", self.kind));
        }
        self.number += 1;
        self.is_finished = is_last;
        Ok(Some(chunk))
    }

    pub(crate) fn into_source(self) -> R {
        self.source
    }

    fn decrypt(&mut self, mut sealed: Vec<u8>, is_last: bool) -> Option<Vec<u8>> {
        loop {
            let key = self.keys.pop()?;
            // A failed attempt destroys its input.
            let mut chunk = if self.keys.is_empty() { std::mem::take(&mut sealed) } else { sealed.clone() };
            let opened = key.open_in_place(nonce(self.number, is_last), Aad::from(&self.line), &mut chunk);
            if let Ok(length) = opened.map(|plain| plain.len()) {
                chunk.truncate(length);
                self.keys = vec![key];
                return Some(chunk);
            }
        }
    }

    fn decryption_failed(&self) -> String {
        format!(
            "the file was modified, or the {} was taken with a different `secret`; if the secret was rotated \
             since, set `restore_secret` to the earlier one",
            self.kind
        )
    }
}

fn read_error(kind: &'static str) -> impl Fn(io::Error) -> String {
    move |error| match error.kind() {
        io::ErrorKind::UnexpectedEof => format!("the {kind} is truncated"),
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
        let (mut sealer, beginning) = Encryptor::new(&secret(SECRET), &summary).expect("seals");
        let mut seal = |text: &str, is_last| sealer.seal(text.into(), is_last).expect("seals");
        vec![beginning, seal("one", false), seal("two", false), seal("three", true)]
    }

    fn open(secret: &Secret, file: &[u8]) -> Result<Vec<String>, String> {
        let (_, mut opener) = open_backup(std::slice::from_ref(secret), file)?;
        let mut texts = Vec::new();
        while let Some(chunk) = opener.next_chunk()? {
            texts.push(String::from_utf8_lossy(&chunk).into_owned());
        }
        Ok(texts)
    }

    #[test]
    fn only_the_whole_file_opens_and_only_with_its_secret() {
        let parts = sealed();
        let own = secret(SECRET);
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
