//! A QUIC connection, with its control stream and data streams.

mod streams;
mod window;

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use quinn::{ConnectionError, ReadError, RecvStream, SendStream, StoppedError, VarInt};

use crate::pool::TenantAccount;
pub(crate) use streams::{DataStream, DataStreams};
pub(crate) use window::{INITIAL_WINDOW, ReceiveWindow};

/// The application error code for closing. MQTT over QUIC defines none.
const CLOSE_CODE: VarInt = VarInt::from_u32(0);

/// QUIC's receive window per stream, and its largest send window per connection, in bytes.
pub(crate) const WINDOW: u32 = 256 * 1024; // limit: connections

/// The server side of a QUIC connection and its control stream, which carries CONNECT.
pub(crate) struct QuicConnection {
    connection: quinn::Connection,
    send: SendStream,
    receive: RecvStream,
    /// Resolves when the client has received all data.
    delivered: Option<DeliveryFuture>,
    /// Present if the connection may have data streams.
    pub(crate) data: Option<Box<DataStreams>>,
    pub(crate) window: ReceiveWindow,
}

type DeliveryFuture = Pin<Box<dyn Future<Output = Result<Option<VarInt>, StoppedError>> + Send>>;

impl QuicConnection {
    pub(crate) fn new(
        connection: quinn::Connection,
        send: SendStream,
        receive: RecvStream,
        multi_stream: bool,
    ) -> QuicConnection {
        let data = multi_stream.then(|| Box::new(DataStreams::new(connection.clone())));
        QuicConnection { connection, send, receive, delivered: None, data, window: ReceiveWindow::default() }
    }

    /// Enlarges the receive window if the client needs that. Returns `false` if its tenant has no room.
    pub(crate) fn grow_window(&mut self, account: &Arc<TenantAccount>) -> bool {
        let data_streams = self.data.as_ref().map_or(0, |data| data.open.len());
        self.window.grow(&self.connection, 1 + u32::try_from(data_streams).unwrap_or(0), account)
    }

    /// Reads into `buffer`. Returns zero at the end of the stream.
    pub(crate) fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        match ready!(self.receive.poll_read(cx, buffer)) {
            // One side closed the connection cleanly.
            Err(ReadError::ConnectionLost(
                ConnectionError::ApplicationClosed(_) | ConnectionError::LocallyClosed,
            )) => Poll::Ready(Ok(0)),
            read => Poll::Ready(read.inspect(|bytes| self.window.record_read(*bytes)).map_err(Into::into)),
        }
    }

    pub(crate) fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.send).poll_write(cx, bytes).map_err(Into::into)
    }

    pub(crate) fn has_data_streams(&self) -> bool {
        self.data.as_ref().is_some_and(|data| !data.open.is_empty())
    }

    /// Makes writes block once about this many bytes wait for the congestion window. With data streams, the
    /// control stream is scheduled separately and needs no such limit.
    pub(crate) fn limit_unsent(&self, bytes: u32) {
        if !self.has_data_streams() {
            let in_flight = self.connection.stats().path.cwnd;
            self.connection.set_send_window((in_flight + u64::from(bytes)).min(WINDOW.into()));
        }
    }

    /// Finishes the stream, then closes the connection once the client has received everything. Closing
    /// earlier would lose data.
    pub(crate) fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_closed() {
            return Poll::Ready(Ok(()));
        }
        let delivered = self.delivered.get_or_insert_with(|| {
            // The stream may already be closed.
            let _ = self.send.finish();
            Box::pin(self.send.stopped())
        });
        // If the stream was stopped or the connection lost, there is nothing to wait for either.
        let _ = ready!(delivered.as_mut().poll(cx));
        self.close();
        Poll::Ready(Ok(()))
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.connection.close_reason().is_some()
    }

    /// Closes the connection immediately, discarding unsent data.
    pub(crate) fn close(&self) {
        self.connection.close(CLOSE_CODE, b"");
    }
}
