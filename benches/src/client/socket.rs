//! The two kinds of socket that a client runs on.

use std::io::{self, IoSlice, Read, Write};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};
use tokio::net::TcpStream;

pub(crate) trait Socket {
    /// Returns a handle whose operations fail with `WouldBlock` if the socket is not ready.
    fn io(&mut self, context: &mut Context<'_>) -> impl Read + Write;
}

/// Needs no runtime, and wakes no task. The caller either lets it block, or waits with epoll.
impl Socket for std::net::TcpStream {
    fn io(&mut self, _: &mut Context<'_>) -> impl Read + Write {
        self
    }
}

impl Socket for TcpStream {
    fn io(&mut self, context: &mut Context<'_>) -> impl Read + Write {
        PolledSocket(Pin::new(self), context)
    }
}

struct PolledSocket<'a, 'b, 'c>(Pin<&'a mut TcpStream>, &'b mut Context<'c>);

impl Read for PolledSocket<'_, '_, '_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut buffer = ReadBuf::new(buffer);
        from_poll(self.0.as_mut().poll_read(self.1, &mut buffer)).map(|()| buffer.filled().len())
    }
}

impl Write for PolledSocket<'_, '_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        from_poll(self.0.as_mut().poll_write(self.1, bytes))
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        from_poll(self.0.as_mut().poll_write_vectored(self.1, slices))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn from_poll<T>(poll: Poll<io::Result<T>>) -> io::Result<T> {
    match poll {
        Poll::Ready(result) => result,
        Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
    }
}

pub(super) fn to_poll<T>(result: io::Result<T>) -> Poll<io::Result<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Poll::Pending,
        result => Poll::Ready(result),
    }
}
