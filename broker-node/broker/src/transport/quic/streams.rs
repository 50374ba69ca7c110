//! Data streams in multi-stream mode, which a client opens in addition to the control stream, up to a limit.

use std::future::{Future, pending};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use quinn::{ConnectionError, RecvStream, SendStream};
use revoq_session::StreamId;

use super::CLOSE_CODE;
use crate::metrics::{GaugeGuard, U64Gauge};

type AcceptFuture = Pin<Box<dyn Future<Output = Result<(SendStream, RecvStream), ConnectionError>> + Send>>;

/// The data streams of one connection. The transport limits their number.
pub(crate) struct DataStreams {
    connection: quinn::Connection,
    accepting: Option<AcceptFuture>,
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
    state: DataStreamState,
    _counted: GaugeGuard,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum DataStreamState {
    Open,
    /// The client has closed its side, and `unwritten` holds the final bytes.
    Ending,
    Closed,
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
        connection.set_send_window(super::WINDOW.into());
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
    pub(crate) fn new(id: StreamId, send: SendStream, receive: RecvStream, open: &U64Gauge) -> DataStream {
        DataStream {
            id,
            send,
            receive,
            unread: BytesMut::new(),
            unwritten: BytesMut::new(),
            state: DataStreamState::Open,
            _counted: GaugeGuard::new(open),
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
        self.state = DataStreamState::Ending;
    }

    pub(crate) fn is_ending(&self) -> bool {
        self.state != DataStreamState::Open
    }

    /// Finishes an ending stream. Call this after the last byte is written.
    pub(crate) fn finish_if_ending(&mut self) {
        if self.state == DataStreamState::Ending {
            // The stream may already be closed.
            let _ = self.send.finish();
            self.state = DataStreamState::Closed;
        }
    }

    /// Closes both directions immediately, discarding unsent data.
    pub(crate) fn reset(&mut self) {
        // Either direction may already be closed.
        let _ = (self.send.reset(CLOSE_CODE), self.receive.stop(CLOSE_CODE));
        self.state = DataStreamState::Closed;
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state == DataStreamState::Closed
    }
}
