//! Data streams in multi-stream mode, which a client opens in addition to the control stream, up to a limit.

use std::future::{Future, pending};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use quinn::{ConnectionError, RecvStream, SendStream};
use revoq_session::StreamId;

use super::CLOSED;
use crate::metrics::{Counted, Level};

type Accepting = Pin<Box<dyn Future<Output = Result<(SendStream, RecvStream), ConnectionError>> + Send>>;

/// The data streams of one connection. The transport limits their number.
pub(crate) struct DataStreams {
    connection: quinn::Connection,
    accepting: Option<Accepting>,
    pub(crate) open: Vec<DataStream>,
}

/// The server side of a data stream.
pub(crate) struct DataStream {
    pub(crate) id: StreamId,
    send: SendStream,
    pub(crate) receive: RecvStream,
    /// The start of an incomplete packet.
    pub(crate) unread: BytesMut,
    /// Bytes waiting to be written to the client.
    pub(crate) unwritten: BytesMut,
    state: State,
    _counted: Counted,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Open,
    /// The client has closed its side, and `unwritten` holds the final bytes.
    Ending,
    Over,
}

impl DataStreams {
    pub(super) fn new(connection: quinn::Connection) -> DataStreams {
        DataStreams { connection, accepting: None, open: Vec::new() }
    }

    /// Accepts the next stream, which appears with its first byte. Stays pending forever once the connection
    /// is lost, which the control stream reports.
    pub(crate) fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<(SendStream, RecvStream)> {
        let connection = &self.connection;
        let accepting = self.accepting.get_or_insert_with(|| {
            let connection = connection.clone();
            Box::pin(async move { connection.accept_bi().await })
        });
        let accepted = ready!(accepting.as_mut().poll(cx));
        self.accepting = if accepted.is_ok() { None } else { Some(Box::pin(pending())) };
        accepted.map_or(Poll::Pending, Poll::Ready)
    }

    /// Resets all streams, discarding unsent data.
    pub(crate) fn reset(self) {
        for mut stream in self.open {
            stream.reset();
        }
    }
}

impl DataStream {
    pub(crate) fn new(id: StreamId, (send, receive): (SendStream, RecvStream), open: &Level) -> DataStream {
        DataStream {
            id,
            send,
            receive,
            unread: BytesMut::new(),
            unwritten: BytesMut::new(),
            state: State::Open,
            _counted: Counted::new(open),
        }
    }

    /// Writes part of `unwritten`.
    pub(crate) fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let count = ready!(Pin::new(&mut self.send).poll_write(cx, &self.unwritten))?;
        self.unwritten.advance(count);
        Poll::Ready(Ok(()))
    }

    /// Queues the final bytes after the client has closed its side.
    pub(crate) fn end(&mut self, last: BytesMut) {
        self.unwritten.unsplit(last);
        self.state = State::Ending;
    }

    pub(crate) fn is_ending(&self) -> bool {
        self.state != State::Open
    }

    /// Finishes an ending stream. Call this after the last byte is written.
    pub(crate) fn finish_if_ending(&mut self) {
        if self.state == State::Ending {
            // The stream may already be closed.
            let _ = self.send.finish();
            self.state = State::Over;
        }
    }

    /// Closes both directions immediately, discarding unsent data.
    pub(crate) fn reset(&mut self) {
        // Either direction may already be closed.
        let _ = (self.send.reset(CLOSED), self.receive.stop(CLOSED));
        self.state = State::Over;
    }

    pub(crate) fn is_over(&self) -> bool {
        self.state == State::Over
    }
}
