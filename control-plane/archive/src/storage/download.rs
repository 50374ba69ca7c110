//! Reading a sequence of files, with requests running ahead to hide the storage's latency.

use std::collections::VecDeque;
use std::io::{self, BufRead, Read};
use std::ops::Range;

use bytes::{Buf as _, Bytes};
use tokio::runtime::Handle;
use tokio::task::{JoinHandle, block_in_place};

use super::{Backend, Storage};

const RANGE_BYTES: u64 = 1024 * 1024;
const AHEAD_BYTES_MAX: u64 = 8 * RANGE_BYTES;
const AHEAD_REQUESTS_MAX: usize = 64;

/// A blocking reader of archived files.
///
/// Use it in `spawn_blocking`, or anywhere in a multi-threaded runtime. It panics in a task of a
/// single-threaded runtime, which could not run its requests.
pub struct Download {
    backend: Backend,
    runtime: Handle,
    unrequested: Box<dyn Iterator<Item = (String, Range<u64>)> + Send + Sync>,
    requests: VecDeque<JoinHandle<io::Result<Bytes>>>,
    /// The total size of `requests`.
    ahead_bytes: u64,
    /// The part of the current file that has not reached `buffer` yet.
    remaining_bytes: u64,
    buffer: Bytes,
}

impl Download {
    /// `files` are names and sizes. Call [`Download::begin_file`] before reading each.
    pub(crate) fn new(
        storage: Storage,
        files: impl Iterator<Item = (String, u64)> + Send + Sync + 'static,
    ) -> Download {
        let ranges = files.flat_map(|(name, bytes)| {
            (0..bytes.div_ceil(RANGE_BYTES))
                .map(move |n| (name.clone(), n * RANGE_BYTES..bytes.min((n + 1) * RANGE_BYTES)))
        });
        Download {
            backend: storage.backend,
            runtime: Handle::current(),
            unrequested: Box::new(ranges),
            requests: VecDeque::new(),
            ahead_bytes: 0,
            remaining_bytes: 0,
            buffer: Bytes::new(),
        }
    }

    /// Continues with the next file, which has this size. The previous file must have been read to its end.
    pub(crate) fn begin_file(mut self, bytes: u64) -> Download {
        self.remaining_bytes = bytes;
        self
    }

    fn next_range(&mut self) -> io::Result<Bytes> {
        while self.requests.len() < AHEAD_REQUESTS_MAX && self.ahead_bytes < AHEAD_BYTES_MAX {
            let Some((name, range)) = self.unrequested.next() else { break };
            self.ahead_bytes += range.end - range.start;
            // The thread that frees a buffer also allocates it. Otherwise mimalloc retains up to 100 freed buffers
            // for each thread that reads.
            let buffer =
                Vec::with_capacity(usize::try_from(range.end - range.start).map_err(io::Error::other)?);
            let backend = self.backend.clone();
            self.requests
                .push_back(self.runtime.spawn(async move { backend.read(&name, range, buffer).await }));
        }
        let request = self.requests.pop_front().ok_or(io::ErrorKind::UnexpectedEof)?;
        let data = block_in_place(|| self.runtime.block_on(request))??;
        self.ahead_bytes -= data.len() as u64;
        Ok(data)
    }
}

impl BufRead for Download {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.buffer.is_empty() && self.remaining_bytes > 0 {
            // An error ends the file, so that a further read cannot skip a range.
            let remaining = std::mem::take(&mut self.remaining_bytes);
            self.buffer = self.next_range()?;
            self.remaining_bytes = remaining - self.buffer.len() as u64;
        }
        Ok(&self.buffer)
    }

    fn consume(&mut self, count: usize) {
        self.buffer.advance(count);
    }
}

impl Read for Download {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(out)?;
        self.consume(count);
        Ok(count)
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        self.requests.iter().for_each(JoinHandle::abort);
    }
}
