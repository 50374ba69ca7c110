//! A buffered byte stream over TCP, TLS or QUIC.
//!
//! It drives rustls itself, because `tokio-rustls` reads 4 KiB per system call, which is too slow for saturating a
//! server that shares the client's cores.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, Read as _, Write as _};
use std::task::Context;

use anyhow::{Result, ensure};
use bytes::{Buf as _, BytesMut};
use rustls::ClientConnection;

use super::socket::{Socket, to_poll};

/// The maximum size of one read.
pub(crate) const READ_BYTES: usize = 128 * 1024;

thread_local! {
    /// Shared, so that idle connections stay small.
    static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

/// Reading and flushing are cancel safe.
pub(crate) struct BufferedStream {
    pub(crate) socket: Socket,
    pub(crate) tls: Option<Box<ClientConnection>>,
    /// Plaintext that was received but not yet consumed.
    pub(crate) input: BytesMut,
    /// Plaintext for [`BufferedStream::flush`] to write.
    pub(crate) output: BytesMut,
    has_close_notify: bool,
}

impl BufferedStream {
    /// Completes the TLS handshake, if any.
    pub(crate) async fn open(socket: Socket, mut tls: Option<Box<ClientConnection>>) -> Result<Self> {
        if let Some(tls) = &mut tls {
            tls.set_buffer_limit(None);
        }
        let (input, output) = Default::default();
        let mut stream = BufferedStream { socket, tls, input, output, has_close_notify: false };
        stream.flush().await?;
        while stream.tls.as_ref().is_some_and(|tls| tls.is_handshaking()) {
            ensure!(stream.fill().await? > 0, "closed during the TLS handshake");
            stream.flush().await?;
        }
        Ok(stream)
    }

    pub(crate) fn has_output(&self) -> bool {
        !self.output.is_empty() || self.tls.as_ref().is_some_and(|tls| tls.wants_write())
    }

    /// Writes all output.
    pub(crate) fn flush(&mut self) -> impl Future<Output = io::Result<()>> {
        poll_fn(|context| to_poll(self.write(context)))
    }

    /// Reads from the socket once. Returns the number of bytes read, which is 0 at the end of the stream.
    pub(crate) fn fill(&mut self) -> impl Future<Output = io::Result<usize>> {
        poll_fn(|context| to_poll(SCRATCH.with_borrow_mut(|scratch| self.read(context, scratch))))
    }

    fn write(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let mut socket = self.socket.io(context);
        if let Some(tls) = &mut self.tls {
            tls.writer().write_all(&self.output)?;
            self.output.clear();
            while tls.wants_write() {
                tls.write_tls(&mut socket)?;
            }
        }
        while !self.output.is_empty() {
            let count = socket.write(&self.output)?;
            self.output.advance(count);
        }
        Ok(())
    }

    fn read(&mut self, context: &mut Context<'_>, scratch: &mut [u8]) -> io::Result<usize> {
        if self.has_close_notify {
            return Ok(0);
        }
        let count = self.socket.io(context).read(scratch)?;
        let mut received = &scratch[..count];
        let Some(tls) = &mut self.tls else {
            self.input.extend_from_slice(received);
            return Ok(count);
        };
        while !received.is_empty() && !self.has_close_notify {
            tls.read_tls(&mut received)?;
            let state = tls.process_new_packets().map_err(io::Error::other)?;
            let start = self.input.len();
            self.input.resize(start + state.plaintext_bytes_to_read(), 0);
            tls.reader().read_exact(&mut self.input[start..])?;
            self.has_close_notify = state.peer_has_closed();
        }
        Ok(count)
    }
}
