//! The kinds of socket that a client runs on.

use std::io::{self, IoSlice, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};
use tokio::net::TcpStream;

use super::QuicStream;

pub(crate) enum Socket {
    Tokio(TcpStream),
    /// Needs no runtime, and wakes no task. The caller either lets it block, or waits with epoll.
    Plain(std::net::TcpStream),
    Quic(Box<QuicStream>),
}

impl Socket {
    /// Returns a handle whose operations fail with `WouldBlock` if the socket is not ready.
    pub(super) fn io(&mut self, context: &mut Context<'_>) -> impl Read + Write {
        PolledSocket(self, context)
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Socket::Tokio(socket) => socket.as_fd(),
            Socket::Plain(socket) => socket.as_fd(),
            Socket::Quic(stream) => stream.as_fd(),
        }
    }
}

struct PolledSocket<'a, 'b, 'c>(&'a mut Socket, &'b mut Context<'c>);

impl Read for PolledSocket<'_, '_, '_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.0 {
            Socket::Tokio(socket) => {
                let mut buffer = ReadBuf::new(buffer);
                from_poll(Pin::new(socket).poll_read(self.1, &mut buffer)).map(|()| buffer.filled().len())
            }
            Socket::Plain(socket) => socket.read(buffer),
            Socket::Quic(stream) => stream.read(self.1, buffer),
        }
    }
}

impl Write for PolledSocket<'_, '_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.0 {
            Socket::Tokio(socket) => from_poll(Pin::new(socket).poll_write(self.1, bytes)),
            Socket::Plain(socket) => socket.write(bytes),
            Socket::Quic(stream) => stream.write(self.1, bytes),
        }
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match self.0 {
            Socket::Tokio(socket) => from_poll(Pin::new(socket).poll_write_vectored(self.1, slices)),
            Socket::Plain(socket) => socket.write_vectored(slices),
            Socket::Quic(_) => {
                self.write(slices.iter().find(|slice| !slice.is_empty()).map_or(&[], |slice| slice))
            }
        }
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
