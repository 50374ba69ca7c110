//! Taking a backup.

use std::sync::Arc;

use bytes::Bytes;
use revoq_archive::Encryptor;
use revoq_consensus::StateReader;
use revoq_credentials::Millis;
use revoq_pki::Keyring;
use revoq_proto::backup::{Header, Summary};
use revoq_proto::secret::Secret;
use revoq_proto::v1::BackupPart;
use revoq_resources::memory::reclaim_freed_buffers;
use revoq_state::query;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{BackupRow, CHUNK_BYTES};
use crate::error::Error;

/// The maximum number of parts queued for the network.
const QUEUED_PARTS_MAX: usize = 4;
/// The maximum size of a part, in bytes. A chunk with a large row would not fit in a gRPC message.
const PART_BYTES_MAX: usize = 1024 * 1024;

/// The parts of the file.
pub type BackupStream = ReceiverStream<Result<BackupPart, Status>>;

/// The states to back up.
pub struct BackupContents {
    /// Must not be older than `messages`, so that it has every tenant and credential that a session names.
    pub credentials: StateReader,
    pub messages: Option<StateReader>,
}

/// Streams a backup. Rows are read only as fast as the caller consumes the parts.
pub fn take(contents: BackupContents, key: Arc<Keyring>, secret: Secret, now: Millis) -> BackupStream {
    let (sender, receiver) = mpsc::channel(QUEUED_PARTS_MAX);
    tokio::task::spawn_blocking(move || {
        if let Err(error) = write(contents, &key, &secret, now, &sender) {
            // Sending fails too if the error was that the caller disconnected.
            let _ = sender.blocking_send(Err(error.into()));
        }
    });
    ReceiverStream::new(receiver)
}

fn write(
    BackupContents { credentials, messages }: BackupContents,
    key: &Keyring,
    secret: &Secret,
    time: Millis,
    parts: &mpsc::Sender<Result<BackupPart, Status>>,
) -> Result<(), Error> {
    let keyring = key.export(query::sealing_keys(&credentials)?)?;
    let header = Header {
        cluster: query::cluster(&credentials)?.map_or_default(|cluster| cluster.name),
        revision: credentials.applied(),
        audit: query::audit_head(&credentials)?.map_or(0, |head| head.number),
        time,
    };
    let summary = Summary { header, messages: messages.as_ref().map(StateReader::applied) };
    let (sealer, start) = Encryptor::new(secret, &summary)?;
    let mut writer = BackupWriter { sealer, parts };
    writer.send(start.into(), false)?;
    writer.chunk(keyring.to_vec(), false)?;
    writer.rows(&credentials, messages.is_none())?;
    // Writing the message log can take minutes, and an open reader would pin the credential state meanwhile.
    drop(credentials);
    let Some(messages) = messages else { return Ok(()) };
    writer.chunk(Vec::new(), false)?;
    writer.rows(&messages, true)
}

/// Seals chunks and queues them for the caller. In each method, `is_last` ends the file.
struct BackupWriter<'a> {
    sealer: Encryptor,
    parts: &'a mpsc::Sender<Result<BackupPart, Status>>,
}

impl BackupWriter<'_> {
    fn rows(&mut self, reader: &StateReader, is_last: bool) -> Result<(), Error> {
        let mut rows = Vec::<BackupRow>::new();
        let mut bytes = 0;
        let mut sent = Ok(());
        let read = reader.each_row(|key, value| {
            rows.push((key.to_vec().into(), value.to_vec().into()));
            bytes += key.len() + value.len();
            if bytes > CHUNK_BYTES {
                let chunk = revoq_rows::encode(&std::mem::take(&mut rows));
                bytes = 0;
                sent = self.chunk(chunk, false);
            }
            Ok(sent.is_ok())
        });
        read.map_err(|error| Error::corrupt("the state", error))?;
        sent?;
        self.chunk(revoq_rows::encode(&rows), is_last)
    }

    fn chunk(&mut self, chunk: Vec<u8>, is_last: bool) -> Result<(), Error> {
        reclaim_freed_buffers();
        let sealed = self.sealer.seal(chunk, is_last)?;
        self.send(sealed.into(), is_last)
    }

    fn send(&self, mut rest: Bytes, is_last: bool) -> Result<(), Error> {
        while !rest.is_empty() {
            let data = rest.split_to(rest.len().min(PART_BYTES_MAX));
            let sent = self.parts.blocking_send(Ok(BackupPart { data, is_last: is_last && rest.is_empty() }));
            sent.map_err(|_| Error::Unavailable("the caller has cancelled the backup".to_owned()))?;
        }
        Ok(())
    }
}
