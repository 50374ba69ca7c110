//! WebSocket framing (RFC 6455 section 5): decodes bytes into payload and control frames.

use std::io::Cursor;

use bytes::Bytes;
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};

/// The maximum header size of a client frame (RFC 6455 section 5.2).
const HEADER_MAX: usize = 14;
/// The maximum payload size of a control frame (RFC 6455 section 5.5).
const CONTROL_PAYLOAD_MAX: u64 = 125;

/// A protocol violation by the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum WebSocketFrameError {
    #[error("WebSocket frame violates RFC 6455")]
    Protocol,
    /// A text frame, which MQTT-6.0.0-1 forbids.
    #[error("received a WebSocket text frame, but MQTT requires binary frames")]
    Text,
    #[error("the reason in a WebSocket close frame is not valid UTF-8")]
    NotUtf8,
    #[error("WebSocket message exceeds the size limit")]
    TooLarge,
}

impl WebSocketFrameError {
    /// Returns the status code for the close frame (RFC 6455 section 7.4.1).
    pub(super) fn code(self) -> CloseCode {
        match self {
            WebSocketFrameError::Protocol => CloseCode::Protocol,
            WebSocketFrameError::Text => CloseCode::Unsupported,
            WebSocketFrameError::NotUtf8 => CloseCode::Invalid,
            WebSocketFrameError::TooLarge => CloseCode::Size,
        }
    }
}

/// The frame whose payload is being read.
struct IncomingWebSocketFrame {
    opcode: OpCode,
    mask: [u8; 4],
    /// The number of payload bytes remaining.
    left: u64,
}

/// Reads a client's frames.
pub(super) struct WebSocketFrameReader {
    /// An incomplete header.
    head: [u8; HEADER_MAX],
    head_len: usize,
    frame: Option<IncomingWebSocketFrame>,
    /// The size so far of an incomplete message, in bytes.
    message: Option<u64>,
    message_max: u64,
    /// The payload of a control frame, at most 125 bytes. Unallocated between control frames.
    control: Vec<u8>,
    ping: Option<Bytes>,
    /// The code with which to respond to the client's close frame.
    close: Option<CloseCode>,
}

impl WebSocketFrameReader {
    pub(super) fn new(message_max: u64) -> WebSocketFrameReader {
        WebSocketFrameReader {
            head: [0; HEADER_MAX],
            head_len: 0,
            frame: None,
            message: None,
            message_max,
            control: Vec::new(),
            ping: None,
            close: None,
        }
    }

    /// Returns whether the client has sent a close frame, after which nothing follows.
    pub(super) fn is_closed(&self) -> bool {
        self.close.is_some()
    }

    pub(super) fn close_code(&self) -> Option<CloseCode> {
        self.close
    }

    /// Takes the payload of the latest unanswered ping.
    pub(super) fn take_ping(&mut self) -> Option<Bytes> {
        self.ping.take()
    }

    /// Unmasks the payload of binary frames, moves it to the front of `bytes`, and returns its length.
    pub(super) fn decode(&mut self, bytes: &mut [u8]) -> Result<usize, WebSocketFrameError> {
        let mut from = 0;
        let mut to = 0;
        while from < bytes.len() && !self.is_closed() {
            let Some(frame) = &mut self.frame else {
                from += self.take_header(&bytes[from..])?;
                continue;
            };
            let left = usize::try_from(frame.left).unwrap_or(usize::MAX);
            let count = left.min(bytes.len() - from);
            let payload = &mut bytes[from..from + count];
            unmask(payload, &mut frame.mask);
            frame.left -= count as u64;
            if matches!(frame.opcode, OpCode::Control(_)) {
                self.control.extend_from_slice(payload);
            } else {
                bytes.copy_within(from..from + count, to);
                to += count;
            }
            from += count;
            self.end_frame()?;
        }
        Ok(to)
    }

    /// Parses header bytes, and returns how many were consumed.
    fn take_header(&mut self, bytes: &[u8]) -> Result<usize, WebSocketFrameError> {
        let known = self.head_len;
        let count = bytes.len().min(HEADER_MAX - known);
        self.head[known..known + count].copy_from_slice(&bytes[..count]);
        let mut cursor = Cursor::new(&self.head[..known + count]);
        let parsed = FrameHeader::parse(&mut cursor).map_err(|_| WebSocketFrameError::Protocol)?;
        let Some((header, length)) = parsed else {
            self.head_len = known + count;
            return Ok(count);
        };
        let whole = usize::try_from(cursor.position()).map_err(|_| WebSocketFrameError::Protocol)?;
        self.head_len = 0;
        // The length must use the shortest encoding.
        if header.len(length) != whole {
            return Err(WebSocketFrameError::Protocol);
        }
        self.begin_frame(&header, length)?;
        self.end_frame()?;
        Ok(whole - known)
    }

    fn begin_frame(&mut self, header: &FrameHeader, length: u64) -> Result<(), WebSocketFrameError> {
        let FrameHeader { is_final, rsv1, rsv2, rsv3, opcode, mask } = *header;
        let mask = mask.ok_or(WebSocketFrameError::Protocol)?;
        if rsv1 || rsv2 || rsv3 {
            return Err(WebSocketFrameError::Protocol);
        }
        match opcode {
            OpCode::Control(_) if !is_final || length > CONTROL_PAYLOAD_MAX => {
                return Err(WebSocketFrameError::Protocol);
            }
            OpCode::Control(_) => {}
            OpCode::Data(Data::Text) => return Err(WebSocketFrameError::Text),
            OpCode::Data(data) => {
                // A message must end before the next begins, and a continuation needs a message in progress.
                if self.message.is_some() != (data == Data::Continue) {
                    return Err(WebSocketFrameError::Protocol);
                }
                let message = self.message.unwrap_or(0).saturating_add(length);
                if message > self.message_max {
                    return Err(WebSocketFrameError::TooLarge);
                }
                self.message = (!is_final).then_some(message);
            }
        }
        self.frame = Some(IncomingWebSocketFrame { opcode, mask, left: length });
        Ok(())
    }

    /// Completes the current frame if all of its payload has been read.
    fn end_frame(&mut self) -> Result<(), WebSocketFrameError> {
        let Some(IncomingWebSocketFrame { opcode, left: 0, .. }) = self.frame else { return Ok(()) };
        self.frame = None;
        let OpCode::Control(control) = opcode else { return Ok(()) };
        let payload = std::mem::take(&mut self.control);
        match control {
            Control::Ping => self.ping = Some(payload.into()),
            Control::Close => self.close = Some(close_code(&payload)?),
            // Unsolicited pongs are allowed.
            Control::Pong | Control::Reserved(_) => {}
        }
        Ok(())
    }
}

/// Returns the code for responding to a close frame, which echoes the client's (RFC 6455 section 5.5.1).
fn close_code(payload: &[u8]) -> Result<CloseCode, WebSocketFrameError> {
    match payload {
        [] => Ok(CloseCode::Normal),
        [high, low, reason @ ..] => {
            let code = CloseCode::from(u16::from_be_bytes([*high, *low]));
            if !code.is_allowed() {
                return Err(WebSocketFrameError::Protocol);
            }
            std::str::from_utf8(reason).map(|_| code).map_err(|_| WebSocketFrameError::NotUtf8)
        }
        [_] => Err(WebSocketFrameError::Protocol),
    }
}

/// Unmasks `bytes`, and rotates the mask to align it with the bytes that follow.
fn unmask(bytes: &mut [u8], mask: &mut [u8; 4]) {
    let word = u32::from_ne_bytes(*mask);
    let (words, rest) = bytes.as_chunks_mut::<4>();
    for chunk in words {
        *chunk = (u32::from_ne_bytes(*chunk) ^ word).to_ne_bytes();
    }
    for (byte, mask) in rest.iter_mut().zip(*mask) {
        *byte ^= mask;
    }
    mask.rotate_left(rest.len());
}

/// The unwritten part of an outgoing binary frame.
#[derive(Clone, Copy, Default)]
pub(super) struct OutgoingDataFrame {
    head: [u8; 10],
    from: u8,
    to: u8,
    /// The number of payload bytes remaining.
    pub(super) left: usize,
}

impl OutgoingDataFrame {
    pub(super) fn new(payload: usize) -> OutgoingDataFrame {
        let header = FrameHeader { opcode: OpCode::Data(Data::Binary), ..FrameHeader::default() };
        let mut frame = OutgoingDataFrame { left: payload, ..OutgoingDataFrame::default() };
        let mut cursor = Cursor::new(&mut frame.head[..]);
        header.format(payload as u64, &mut cursor).expect("a header without a mask has at most 10 bytes");
        frame.to = u8::try_from(cursor.position()).expect("a header has at most 10 bytes");
        frame
    }

    /// Returns whether the frame is partially written.
    pub(super) fn is_mid_frame(&self) -> bool {
        self.from > 0 && self.left > 0
    }

    /// Returns the unwritten part of the header.
    pub(super) fn head(&self) -> &[u8] {
        &self.head[usize::from(self.from)..usize::from(self.to)]
    }

    /// Advances by up to `count` written bytes, and returns how many were header and how many payload.
    pub(super) fn advance(&mut self, count: usize) -> (usize, usize) {
        let of_head = self.head().len().min(count);
        let of_payload = self.left.min(count - of_head);
        self.from += u8::try_from(of_head).expect("a header has at most 10 bytes");
        self.left -= of_payload;
        (of_head, of_payload)
    }
}

/// Encodes complete outgoing control frames.
pub(super) mod control {
    use bytes::Bytes;
    use tungstenite::protocol::frame::coding::{CloseCode, Control, OpCode};

    use super::FrameHeader;

    pub(in super::super) fn pong(ping: &[u8]) -> Bytes {
        frame(Control::Pong, ping)
    }

    pub(in super::super) fn close(code: CloseCode) -> Bytes {
        frame(Control::Close, &u16::from(code).to_be_bytes())
    }

    fn frame(control: Control, payload: &[u8]) -> Bytes {
        let header = FrameHeader { opcode: OpCode::Control(control), ..FrameHeader::default() };
        let mut frame = Vec::with_capacity(2 + payload.len());
        header.format(payload.len() as u64, &mut frame).expect("writing to memory cannot fail");
        frame.extend_from_slice(payload);
        frame.into()
    }
}
