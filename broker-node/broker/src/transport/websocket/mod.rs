//! MQTT over WebSocket (RFC 6455 and MQTT 5.0 section 6): a byte stream in binary frames.
//!
//! tungstenite parses requests and frame headers. Its stream type is not used, because it collects whole
//! messages in a per-connection buffer, while MQTT only needs the bytes, which may be split into frames
//! anywhere. Here, payloads are unmasked in place, and an idle connection holds no buffer.

mod forwarded;
mod frames;
#[cfg(test)]
mod tests;
mod upgrade;

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use revoq_mqtt::{PACKET_SIZE_MAX, Peek, peek};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tungstenite::protocol::frame::coding::CloseCode;

use crate::scheduler::is_slice_over;
pub(crate) use forwarded::client_address;
use frames::{OutgoingDataFrame, WebSocketFrameReader, control};
pub(crate) use upgrade::{WebSocketOptions, WebSocketUpgradeError, upgrade};

/// The number of bytes by which a frame or message may exceed the maximum packet size, since several packets
/// may share a message.
const MESSAGE_SIZE_ALLOWANCE: u64 = 64 * 1024;
/// The maximum number of frames per write. Stack space for all of them is set up even for a single frame.
const FRAMES_MAX: usize = 32;

/// The server side of a WebSocket. One task polls both directions.
pub(crate) struct WebSocket<S> {
    io: S,
    reader: WebSocketFrameReader,
    /// The data frame that is being written.
    current_frame: OutgoingDataFrame,
    /// The control frame that is being written.
    control: Bytes,
    /// The payload of the next pong, which is that of the latest ping (RFC 6455 section 5.5.3).
    pong: Option<Bytes>,
    /// The status code for our close frame.
    code: CloseCode,
    /// Whether our close frame is queued or has been sent.
    is_closing: bool,
    /// Whether the client violated the protocol, after which its input is ignored.
    is_broken: bool,
}

impl<S> WebSocket<S> {
    /// Wraps an upgraded stream. `packet_size_max` is in bytes.
    fn new(io: S, packet_size_max: u32) -> WebSocket<S> {
        WebSocket {
            io,
            reader: WebSocketFrameReader::new(u64::from(packet_size_max) + MESSAGE_SIZE_ALLOWANCE),
            current_frame: OutgoingDataFrame::default(),
            control: Bytes::new(),
            pong: None,
            code: CloseCode::Normal,
            is_closing: false,
            is_broken: false,
        }
    }

    /// Returns the underlying stream.
    pub(crate) fn get_ref(&self) -> &S {
        &self.io
    }

    /// Returns whether a frame is partially written, in which case its remainder must come next.
    pub(crate) fn is_mid_frame(&self) -> bool {
        self.current_frame.is_mid_frame()
    }

    /// Returns whether a control frame is waiting to be written by [`WebSocket::poll_flush`].
    pub(crate) fn has_pending_control(&self) -> bool {
        (self.pong.is_some() || !self.control.is_empty()) && !self.is_mid_frame()
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> WebSocket<S> {
    /// Reads payload into `buffer`. Returns zero at the end of the stream. Violations of RFC 6455 or of a
    /// limit fail with `InvalidData`.
    pub(crate) fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        loop {
            if self.reader.is_closed() || (self.is_broken && !self.is_closing) {
                return Poll::Ready(Ok(0));
            }
            let mut read = ReadBuf::new(buffer);
            ready!(Pin::new(&mut self.io).poll_read(cx, &mut read))?;
            let count = read.filled().len();
            if count == 0 || self.is_broken {
                return Poll::Ready(Ok(count));
            }
            let payload = match self.reader.decode(&mut buffer[..count]) {
                Ok(payload) => payload,
                Err(fault) => {
                    self.code = fault.code();
                    self.is_broken = true;
                    return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, fault)));
                }
            };
            if let Some(code) = self.reader.close_code() {
                self.code = code;
            }
            if let Some(ping) = self.reader.take_ping() {
                self.pong = Some(ping);
                // If the pong cannot be written yet, `has_pending_control` reports it. A write error recurs
                // on flush, after the input has been handled.
                let _ = self.poll_controls(cx);
            }
            if payload > 0 {
                return Poll::Ready(Ok(payload));
            }
            // A client can send empty frames indefinitely.
            if is_slice_over() {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
    }

    /// Writes one frame per packet, and returns the number of payload bytes written. While
    /// [`WebSocket::is_mid_frame`] is true, the next call must pass the remaining bytes.
    pub(crate) fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            let mut frames = [OutgoingDataFrame::default(); FRAMES_MAX];
            let count = if self.is_mid_frame() {
                frames[0] = self.current_frame;
                1
            } else {
                ready!(self.poll_controls(cx))?;
                split(bytes, &mut frames)
            };
            let written = ready!(self.poll_write_frames(cx, &frames[..count], bytes))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            let payload = self.advance(&frames[..count], written);
            if payload > 0 {
                return Poll::Ready(Ok(payload));
            }
        }
    }

    /// Writes the headers and payloads of all frames in one call.
    fn poll_write_frames(
        &mut self,
        cx: &mut Context<'_>,
        frames: &[OutgoingDataFrame],
        mut bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut slices = [IoSlice::new(&[]); 2 * FRAMES_MAX];
        for (frame, [head, body]) in frames.iter().zip(slices.as_chunks_mut().0) {
            let (payload, rest) = bytes.split_at(frame.left.min(bytes.len()));
            *head = IoSlice::new(frame.head());
            *body = IoSlice::new(payload);
            bytes = rest;
        }
        Pin::new(&mut self.io).poll_write_vectored(cx, &slices[..2 * frames.len()])
    }

    /// Advances through `frames` by `written` bytes, and returns how many of them were payload.
    fn advance(&mut self, frames: &[OutgoingDataFrame], mut written: usize) -> usize {
        let mut payload = 0;
        for frame in frames {
            self.current_frame = *frame;
            let (of_head, of_payload) = self.current_frame.advance(written);
            payload += of_payload;
            written -= of_head + of_payload;
            if self.current_frame.left > 0 {
                break;
            }
        }
        payload
    }

    /// Writes pending control frames and flushes the underlying stream.
    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_controls(cx))?;
        Pin::new(&mut self.io).poll_flush(cx)
    }

    /// Sends a close frame, unless a frame is partially written, then shuts down the underlying stream's
    /// write side.
    pub(crate) fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_controls(cx))?;
        if !self.is_closing {
            self.is_closing = true;
            if !self.is_mid_frame() {
                self.control = control::close(self.code);
            }
        }
        ready!(self.poll_controls(cx))?;
        Pin::new(&mut self.io).poll_shutdown(cx)
    }

    /// Writes pending control frames, unless a data frame is partially written.
    fn poll_controls(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_mid_frame() {
            return Poll::Ready(Ok(()));
        }
        loop {
            while !self.control.is_empty() {
                let count = ready!(Pin::new(&mut self.io).poll_write(cx, &self.control))?;
                if count == 0 {
                    return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
                }
                self.control.advance(count);
            }
            match self.pong.take() {
                // Nothing follows a close frame.
                Some(ping) if !self.is_closing => self.control = control::pong(&ping),
                _ => return Poll::Ready(Ok(())),
            }
        }
    }
}

/// Creates one frame for each packet at the start of `bytes`, and returns the count. Packets may share a
/// frame (MQTT 5.0 section 6), but the Paho C library then processes only the first until the next frame
/// arrives.
fn split(mut bytes: &[u8], frames: &mut [OutgoingDataFrame]) -> usize {
    let mut count = 0;
    for frame in frames {
        let packet = match peek(bytes, PACKET_SIZE_MAX) {
            Ok(Peek::Frame(size)) => size,
            Ok(Peek::Need(_)) | Err(_) => bytes.len(),
        };
        if packet == 0 {
            break;
        }
        *frame = OutgoingDataFrame::new(packet);
        bytes = &bytes[packet..];
        count += 1;
    }
    count
}
