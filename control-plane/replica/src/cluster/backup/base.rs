//! Reading a backup file.

use std::io::BufRead;
use std::path::PathBuf;

use revoq_archive::{Decryptor, open_backup};
use revoq_pki::Keyring;
use revoq_proto::backup::Summary;
use revoq_proto::secret::Secret;
use revoq_rows::Write;
use zeroize::Zeroizing;

use super::BackupRow;
use super::progress::RestoreProgress;
use crate::error::Error;

type BackupFile = Box<dyn BufRead + Send + Sync>;

/// Yields the rows of the credential state, then `None`, and then any rows of the message log.
pub(super) struct BackupReader {
    pub(super) summary: Summary,
    pub(super) progress: RestoreProgress,
    path: PathBuf,
    chunks: Decryptor<BackupFile>,
    rows: std::vec::IntoIter<BackupRow>,
}

impl BackupReader {
    /// `total_bytes` includes any segments that follow.
    pub(super) fn open(
        path: PathBuf,
        file: BackupFile,
        secrets: &[Secret],
        total_bytes: u64,
    ) -> Result<(BackupReader, Keyring), Error> {
        let unusable = |reason| Error::Backup { path: path.clone(), reason };
        let (summary, mut chunks) = open_backup(secrets, file).map_err(unusable)?;
        let keyring = Zeroizing::new(chunks.next_chunk().map_err(unusable)?.unwrap_or_default());
        let progress = RestoreProgress::new(total_bytes);
        let rows = Vec::new().into_iter();
        Ok((BackupReader { summary, progress, path, chunks, rows }, Keyring::decode(&keyring)?))
    }

    pub(super) fn unusable(&self, reason: impl Into<String>) -> Error {
        Error::Backup { path: self.path.clone(), reason: reason.into() }
    }

    fn next_row(&mut self) -> Result<Option<BackupRow>, String> {
        while self.rows.as_slice().is_empty() {
            let Some(chunk) = self.chunks.next_chunk()?.filter(|chunk| !chunk.is_empty()) else {
                return Ok(None);
            };
            self.progress.advance(chunk.len() as u64);
            let rows = revoq_rows::decode::<Vec<BackupRow>>(&chunk);
            self.rows = rows.map_err(|error| format!("cannot decode its rows: {error}"))?.into_iter();
        }
        Ok(self.rows.next())
    }
}

impl Iterator for BackupReader {
    type Item = Result<Write, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let row = self.next_row().transpose()?;
        Some(
            row.map(|(key, value)| Write::Put(key.into(), value.into()))
                .map_err(|reason| self.unusable(reason)),
        )
    }
}
