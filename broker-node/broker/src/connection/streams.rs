//! Drives a connection's data streams, if any, through the session in the same way as the control stream.

use std::io;
use std::task::{Context, Poll};

use super::run::{MadeProgress, read_once};
use super::{ConnectionEvent, MqttConnection};
use crate::clock::{self, ClockReading};
use crate::transport::quic::{DataStream, DataStreams};

impl MqttConnection {
    /// Accepts, reads, writes and closes data streams. They are not read until the client has been accepted.
    pub(super) fn poll_streams(
        &mut self,
        cx: &mut Context<'_>,
        now: ClockReading,
    ) -> Result<MadeProgress, ConnectionEvent> {
        if self.accepted.is_none() {
            return Ok(false);
        }
        // The streams share the send window, so a blocked response gets its room before their messages do.
        if !self.unwritten.is_empty() && self.stream.has_data_streams() {
            self.poll_write(cx, now).map_err(|_| ConnectionEvent::WriteFailed)?;
        }
        let Some(mut streams) = self.stream.take_data_streams() else { return Ok(false) };
        let progress = self.serve_streams(cx, now, &mut streams);
        self.stream.put_data_streams(streams);
        progress
    }

    /// Adds up a size over the data streams.
    #[inline]
    pub(super) fn sum_over_streams(&mut self, size: impl Fn(&DataStream) -> usize) -> usize {
        let Some(streams) = self.stream.take_data_streams() else { return 0 };
        let sum = streams.open.iter().map(size).sum();
        self.stream.put_data_streams(streams);
        sum
    }

    fn serve_streams(
        &mut self,
        cx: &mut Context<'_>,
        now: ClockReading,
        streams: &mut DataStreams,
    ) -> Result<MadeProgress, ConnectionEvent> {
        while let Poll::Ready((send, receive)) = streams.poll_accept(cx) {
            // The transport allows no more streams than the session accepts.
            if let Some(id) = self.session.open_stream() {
                streams.open.push(DataStream::new(id, send, receive, &self.server.metrics.data_streams));
            }
        }
        let mut progress = false;
        let mut index = 0;
        while let Some(stream) = streams.open.get_mut(index) {
            progress |= self.serve_stream(cx, now, stream)?;
            if stream.is_closed() {
                streams.open.swap_remove(index);
            } else {
                index += 1;
            }
        }
        Ok(progress)
    }

    fn serve_stream(
        &mut self,
        cx: &mut Context<'_>,
        now: ClockReading,
        stream: &mut DataStream,
    ) -> Result<MadeProgress, ConnectionEvent> {
        let mut is_stalled = !stream.is_ending() && !self.can_read_stream(stream);
        let read =
            if is_stalled || stream.is_ending() { Poll::Pending } else { self.read_stream(cx, stream) };
        // As on the control stream, read again to register the waker.
        let mut progress = matches!(read, Poll::Ready(Ok(1..))) && self.read_stream(cx, stream).is_ready();
        if let Some(event) = self.drain(now, stream.id, &mut stream.unread) {
            return Err(event);
        }
        is_stalled |= !stream.is_ending() && !self.can_read_stream(stream);
        if let Some(quic) = self.stream.quic() {
            match read {
                _ if is_stalled => quic.window.record_stall(),
                Poll::Ready(Ok(bytes)) => quic.window.record_read(bytes),
                Poll::Ready(Err(_)) | Poll::Pending => {}
            }
        }
        let ended = match read {
            // Under backpressure, complete packets may remain buffered. The EOF is seen again later.
            Poll::Ready(Ok(0)) if !is_stalled => {
                stream.end(self.session.close_stream(clock::tick(now), stream.id));
                Ok(())
            }
            Poll::Ready(Err(error)) => Err(error),
            Poll::Ready(Ok(_)) | Poll::Pending => Ok(()),
        };
        match ended.and_then(|()| self.write_stream(cx, now, stream)) {
            Ok(written) => progress |= written,
            Err(error) => {
                tracing::debug!(%error, "data stream lost");
                self.session.close_stream(clock::tick(now), stream.id);
                stream.reset();
            }
        }
        Ok(progress || is_stalled && self.can_read_stream(stream))
    }

    /// Returns whether more input from a data stream can be processed now.
    fn can_read_stream(&mut self, stream: &DataStream) -> bool {
        self.input.is_handled()
            && !self.is_read_paused(&stream.unread)
            && self.session.wants_stream_bytes(stream.id)
    }

    fn read_stream(&mut self, cx: &mut Context<'_>, stream: &mut DataStream) -> Poll<io::Result<usize>> {
        let read = read_once(&mut stream.unread, |scratch| {
            stream.receive.poll_read(cx, scratch).map_err(Into::into)
        });
        self.count_final_input(&read);
        read
    }

    /// Like [`MqttConnection::poll_write`], but for a data stream.
    fn write_stream(
        &mut self,
        cx: &mut Context<'_>,
        now: ClockReading,
        stream: &mut DataStream,
    ) -> io::Result<MadeProgress> {
        if self.final_input_left > 0 {
            return Ok(false);
        }
        loop {
            if stream.unwritten.is_empty() {
                stream.unwritten = self.session.take_stream_bytes(stream.id);
            }
            if stream.unwritten.is_empty() {
                break;
            }
            if self.shut_by(clock::now()).is_some() {
                // The next round reports the reason.
                return Ok(true);
            }
            if stream.poll_write(cx)?.is_pending() {
                return Ok(false);
            }
        }
        stream.finish_if_ending();
        Ok(self.deliver_stored(now))
    }
}
