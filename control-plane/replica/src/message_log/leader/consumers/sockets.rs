//! Driver: moves bytes between the link of a bridge and its streams.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use revoq_bridge::{Link, Side};
use revoq_integrations::bridges::dial::ByteStream;
use tokio::io::{AsyncWriteExt as _, DuplexStream, ReadBuf, copy, sink};
use tokio::time::timeout;

const READ_BYTES: usize = 64 * 1024;
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Sockets {
    peer: Box<dyn ByteStream>,
    tunnel: Option<DuplexStream>,
    buffer: Vec<u8>,
}

impl Sockets {
    pub(super) fn new(peer: Box<dyn ByteStream>, tunnel: Option<DuplexStream>) -> Sockets {
        Sockets { peer, tunnel, buffer: vec![0; READ_BYTES] }
    }

    /// Ready once any bytes have moved, or a stream has ended.
    pub(super) fn poll(
        &mut self,
        task: &mut Context<'_>,
        link: &mut Link<'_>,
        now: u64,
    ) -> Poll<Result<(), String>> {
        let mut has_moved = false;
        if let Some(tunnel) = &mut self.tunnel {
            let moved = transfer(task, tunnel, link, Side::Local, now, &mut self.buffer);
            has_moved |= moved.map_err(|_| "the connection to the broker node ended".to_owned())?;
        }
        let moved = transfer(task, &mut *self.peer, link, Side::Peer, now, &mut self.buffer);
        has_moved |= moved.map_err(|error| {
            link.handle_peer_closed(now);
            match error.kind() {
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset if link.is_connected() => {
"the peer closed the connection, as it does when it stops, refuses a message, or accepts another \
                 client with the same client ID".to_owned()
}
            io::ErrorKind::UnexpectedEof => "the peer closed the connection".to_owned(),
            _ => format!("the connection to the peer failed: {error}"),
        }
        })?;
        if has_moved { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    /// Sends the last packets. Closing a socket with unread input would reset it, and could discard them.
    pub(super) async fn close(self, link: &Link<'_>) {
        let Sockets { mut peer, tunnel, .. } = self;
        drop(tunnel);
        let close = async {
            peer.write_all(link.output(Side::Peer)).await?;
            peer.shutdown().await?;
            copy(&mut peer, &mut sink()).await
        };
        _ = timeout(CLOSE_TIMEOUT, close).await;
    }
}

/// Returns whether any bytes have moved.
fn transfer(
    task: &mut Context<'_>,
    stream: &mut dyn ByteStream,
    link: &mut Link<'_>,
    side: Side,
    now: u64,
    buffer: &mut [u8],
) -> io::Result<bool> {
    let mut stream = Pin::new(stream);
    let mut buffer = ReadBuf::new(buffer);
    let mut write = || -> io::Result<bool> {
        let mut has_written = false;
        if !link.output(side).is_empty()
            && let Poll::Ready(bytes) = stream.as_mut().poll_write(task, link.output(side))?
        {
            link.handle_written(side, bytes);
            has_written = true;
        }
        _ = stream.as_mut().poll_flush(task)?;
        Ok(has_written)
    };
    // The input may say why a write has failed, so it takes precedence.
    let written = write();
    let mut has_read = false;
    // TLS may return one record at a time, and mosquitto puts each packet in its own.
    while link.wants_input(side) && buffer.remaining() > 0 {
        let start = buffer.filled().len();
        match stream.as_mut().poll_read(task, &mut buffer) {
            Poll::Ready(Ok(())) if buffer.filled().len() > start => has_read = true,
            Poll::Ready(ended) if !has_read => return ended.and(Err(io::ErrorKind::UnexpectedEof.into())),
            _ => break,
        }
    }
    if !has_read {
        return written;
    }
    link.handle_input(now, side, buffer.filled());
    Ok(true)
}
