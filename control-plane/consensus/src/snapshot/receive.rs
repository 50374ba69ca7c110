//! Receiving a snapshot. Chunks are written to files, and every file's hash is verified before installation.
use std::io;

use revoq_proto::v1::RaftSnapshotChunk;
use sha2::{Digest as _, Sha256};
use tokio::fs::File;
use tokio::io::AsyncWriteExt as _;
use tokio_stream::{Stream, StreamExt as _};

use super::SnapshotFiles;
use crate::store::StoreResources;

/// A file that is being received.
struct PartialSnapshotFile {
    name: String,
    file: File,
    hash: Sha256,
}

/// Receives the chunks that follow the header. File names from the peer only delimit files and are never used
/// as paths.
///
/// Fails with [`io::ErrorKind::QuotaExceeded`] if the snapshot would use the disk's reserved space.
pub(crate) async fn receive<S>(shared: &StoreResources, mut chunks: S) -> io::Result<SnapshotFiles>
where
    S: Stream<Item = io::Result<RaftSnapshotChunk>> + Unpin,
{
    let dir = shared.scratch()?;
    let mut paths = Vec::new();
    let mut overall = Sha256::new();
    let mut open: Option<PartialSnapshotFile> = None;
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk?;
        if chunk.file.is_empty() {
            let complete = open.is_none() && overall.finalize().as_slice() == chunk.sha256;
            return if complete {
                Ok(SnapshotFiles { _dir: dir, paths })
            } else {
                Err(damaged("the snapshot"))
            };
        }
        let mut current = match open.take() {
            Some(current) if current.name == chunk.file => current,
            Some(_) => return Err(damaged("a file")),
            None => {
                let path = dir.path().join(format!("{:06}.sst", paths.len()));
                let file = File::create_new(&path).await?;
                paths.push(path);
                PartialSnapshotFile { name: chunk.file, file, hash: Sha256::new() }
            }
        };
        check_space(shared, chunk.data.len())?;
        current.file.write_all(&chunk.data).await?;
        current.hash.update(&chunk.data);
        if chunk.sha256.is_empty() {
            open = Some(current);
        } else {
            current.file.flush().await?;
            // Otherwise the installation would have to sync the whole state at once.
            current.file.sync_data().await?;
            if current.hash.finalize().as_slice() != chunk.sha256 {
                return Err(damaged("a file"));
            }
            overall.update(&chunk.sha256);
        }
    }
    Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the snapshot stream ended early"))
}

/// Checks that writing `bytes` leaves 1.5 times the reserve free. The extra half is working space for this
/// store.
fn check_space(shared: &StoreResources, bytes: usize) -> io::Result<()> {
    if shared.tuning.budget.may_use_reserve {
        return Ok(());
    }
    let disk = shared.disk()?;
    let needed = disk.reserve() + disk.reserve() / 2;
    if disk.available >= needed + bytes as u64 {
        return Ok(());
    }
    let text = format!(
        "the snapshot does not fit on this replica's disk of {} MiB, of which {} MiB must stay free: enlarge \
         the disk, or replace the replica so that it starts without its old state",
        disk.total >> 20,
        needed >> 20
    );
    Err(io::Error::new(io::ErrorKind::QuotaExceeded, text))
}

fn damaged(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{what} was corrupted in transit"))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::store::Store;

    fn hash(parts: &[&[u8]]) -> Bytes {
        let mut hash = Sha256::new();
        parts.iter().for_each(|part| hash.update(part));
        Bytes::copy_from_slice(&hash.finalize())
    }

    fn chunk(file: &str, data: &'static [u8], sha256: Bytes) -> RaftSnapshotChunk {
        RaftSnapshotChunk { file: file.to_owned(), data: data.into(), sha256, ..Default::default() }
    }

    /// Returns two files in three chunks, followed by the final chunk.
    fn chunks() -> Vec<RaftSnapshotChunk> {
        let one = hash(&[b"first", b"second"]);
        let two = hash(&[b"third"]);
        let overall = hash(&[&one, &two]);
        vec![
            chunk("1", b"first", Bytes::new()),
            chunk("1", b"second", one),
            chunk("../2", b"third", two),
            chunk("", b"", overall),
        ]
    }

    async fn receive_all(chunks: Vec<RaftSnapshotChunk>) -> Result<Vec<Vec<u8>>, io::ErrorKind> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let store =
            Store::open(dir.path()).expect("a fresh store opens").group(1).expect("a fresh group opens");
        let stream = tokio_stream::iter(chunks.into_iter().map(Ok));
        let files = receive(&store.shared, stream).await.map_err(|e| e.kind())?;
        Ok(files.paths().iter().map(|path| std::fs::read(path).expect("the file exists")).collect())
    }

    #[tokio::test]
    async fn complete_files_are_accepted() {
        assert_eq!(receive_all(chunks()).await, Ok(vec![b"firstsecond".to_vec(), b"third".to_vec()]));
    }

    #[tokio::test]
    async fn corruption_is_detected() {
        let damaged = Err(io::ErrorKind::InvalidData);
        let cut = Err(io::ErrorKind::UnexpectedEof);
        let mut changed = chunks();
        changed[0].data = Bytes::from_static(b"First");
        assert_eq!(receive_all(changed).await, damaged);
        let mut mixed = chunks();
        mixed.swap(1, 2);
        assert_eq!(receive_all(mixed).await, damaged);
        let mut lost = chunks();
        lost.remove(2);
        assert_eq!(receive_all(lost).await, damaged);
        let mut short = chunks();
        short.pop();
        assert_eq!(receive_all(short).await, cut);
        assert_eq!(receive_all(Vec::new()).await, cut);
    }
}
