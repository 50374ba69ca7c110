//! Sending a snapshot. SST files are written, streamed in chunks and deleted one at a time.
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use revoq_proto::v1::RaftSnapshotChunk;
use revoq_resources::memory::reclaim_freed_buffers;
use rocksdb::SstFileWriter;
use sha2::{Digest as _, Sha256};
use tokio::sync::mpsc;

use super::SnapshotData;
use crate::config::SNAPSHOT_CHUNK_BYTES;
use crate::reader::StateReader;
use crate::store::{GroupStore, StoreTuning};
use crate::types::io_error;

/// Maximum number of chunks queued for the network.
const QUEUED_CHUNKS_MAX: usize = 4;

/// Writes the rows of `reader` to SST files in `dir`. Passes each complete file to `finished`, and stops if
/// that returns false.
pub(super) fn export(
    reader: &StateReader,
    tuning: &StoreTuning,
    dir: &Path,
    mut finished: impl FnMut(PathBuf) -> io::Result<bool>,
) -> io::Result<()> {
    let options = tuning.state_options();
    let mut next = Some(Vec::new());
    let mut count = 0_u32;
    // Each file has its own iterator, because an iterator pins write buffers and obsolete files.
    while let Some(from) = next.take() {
        let path = dir.join(format!("{count:06}.sst"));
        let mut writer = SstFileWriter::create(&options);
        writer.open(&path).map_err(io_error)?;
        let mut bytes = 0;
        reader.each_raw(&from, |key, value| {
            if bytes >= tuning.file_bytes() {
                next = Some(key.to_vec());
                return Ok(false);
            }
            bytes += (key.len() + value.len()) as u64;
            writer.put(key, value).map_err(io_error).map(|()| true)
        })?;
        if bytes == 0 {
            break;
        }
        writer.finish().map_err(io_error)?;
        if !finished(path)? {
            break;
        }
        count += 1;
    }
    Ok(())
}

/// Streams a snapshot: the header, the files, and a final chunk with a hash of all file hashes. The final
/// chunk ensures that a truncated stream is never accepted as complete.
pub(crate) fn stream(
    store: Arc<GroupStore>,
    group: u32,
    header: Vec<u8>,
    data: SnapshotData,
) -> mpsc::Receiver<RaftSnapshotChunk> {
    let (sender, receiver) = mpsc::channel(QUEUED_CHUNKS_MAX);
    tokio::task::spawn_blocking(move || {
        if let Err(error) = send_chunks(&store, group, header, data, &sender) {
            // This is a local disk fault. The peer is not at fault and will be sent another snapshot.
            store.shared.database.report(format!("a snapshot could not be sent: {error}"));
        }
    });
    receiver
}

fn send_chunks(
    store: &GroupStore,
    group: u32,
    header: Vec<u8>,
    data: SnapshotData,
    sender: &mpsc::Sender<RaftSnapshotChunk>,
) -> io::Result<()> {
    let reader = match data {
        SnapshotData::Local(reader) => reader,
        SnapshotData::Compacted(_) | SnapshotData::Files(_) => StateReader::flushed(store)?,
    };
    let send = |chunk| sender.blocking_send(chunk).is_ok();
    let mut overall = Sha256::new();
    if !send(RaftSnapshotChunk { group, header: header.into(), ..Default::default() }) {
        return Ok(());
    }
    let dir = store.shared.scratch()?;
    let mut closed = false;
    export(&reader, &store.shared.tuning, dir.path(), |path| {
        match send_file(&path, group, &send)? {
            Some(hash) => overall.update(hash),
            None => closed = true,
        }
        std::fs::remove_file(&path)?;
        Ok(!closed)
    })?;
    if !closed {
        send(RaftSnapshotChunk { group, sha256: hash_bytes(overall), ..Default::default() });
    }
    Ok(())
}

/// Sends one file and returns its hash, or `None` if the receiver has gone.
fn send_file(
    path: &Path,
    group: u32,
    send: &impl Fn(RaftSnapshotChunk) -> bool,
) -> io::Result<Option<Bytes>> {
    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let mut file = File::open(path)?;
    let mut left = file.metadata()?.len();
    let mut hash = Sha256::new();
    loop {
        reclaim_freed_buffers();
        let size = left.min(SNAPSHOT_CHUNK_BYTES as u64);
        let mut data = vec![0; usize::try_from(size).unwrap_or(SNAPSHOT_CHUNK_BYTES)];
        file.read_exact(&mut data)?;
        hash.update(&data);
        left -= size;
        let sha256 = if left == 0 { hash_bytes(hash.clone()) } else { Bytes::new() };
        let chunk = RaftSnapshotChunk {
            group,
            file: name.clone(),
            data: data.into(),
            sha256: sha256.clone(),
            ..Default::default()
        };
        if !send(chunk) {
            return Ok(None);
        }
        if left == 0 {
            return Ok(Some(sha256));
        }
    }
}

fn hash_bytes(hash: Sha256) -> Bytes {
    Bytes::copy_from_slice(&hash.finalize())
}
