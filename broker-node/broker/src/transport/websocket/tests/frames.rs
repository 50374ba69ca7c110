use rand::{RngExt, SeedableRng};
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};
use tungstenite::protocol::frame::{CloseFrame, Frame};

use super::super::frames::{WebSocketFrameError, WebSocketFrameReader};

const MASK: [u8; 4] = [0x37, 0xfa, 0x21, 0x3d];

/// Encodes a frame with a mask, as a client does.
fn bytes(mut frame: Frame) -> Vec<u8> {
    frame.header_mut().mask = Some(MASK);
    let mut bytes = Vec::new();
    frame.format(&mut bytes).expect("writing to memory cannot fail");
    bytes
}

fn data(data: Data, is_final: bool, payload: &[u8]) -> Vec<u8> {
    bytes(Frame::message(payload.to_vec(), OpCode::Data(data), is_final))
}

fn close(code: u16, reason: &str) -> Vec<u8> {
    bytes(Frame::close(Some(CloseFrame { code: CloseCode::from(code), reason: reason.into() })))
}

/// Feeds `bytes` in chunks of `size`, and returns the payload.
fn read(
    reader: &mut WebSocketFrameReader,
    bytes: &[u8],
    size: usize,
) -> Result<Vec<u8>, WebSocketFrameError> {
    let mut payload = Vec::new();
    for piece in bytes.chunks(size) {
        let mut piece = piece.to_vec();
        let count = reader.decode(&mut piece)?;
        payload.extend(&piece[..count]);
    }
    Ok(payload)
}

#[test]
fn payload_is_decoded_for_any_chunk_size() {
    let long: Vec<u8> = (0..70_000_u32).map(|n| (n % 251) as u8).collect();
    let mut stream = Vec::new();
    let mut expected = Vec::new();
    for size in [0, 1, 3, 125, 126, 127, 65_535, 65_536, 70_000] {
        stream.extend(data(Data::Binary, true, &long[..size]));
        expected.extend(&long[..size]);
    }
    // A message in three frames with pings between them, and frames without payload.
    stream.extend(data(Data::Binary, false, b"MQ"));
    stream.extend(bytes(Frame::ping(&b"first"[..])));
    stream.extend(data(Data::Continue, false, b""));
    stream.extend(bytes(Frame::pong(&b"nobody asked"[..])));
    stream.extend(data(Data::Continue, true, b"TT"));
    stream.extend(bytes(Frame::ping(&b"last"[..])));
    expected.extend(b"MQTT");
    for size in [1, 2, 7, 13, 1000, 16_384, stream.len()] {
        let mut reader = WebSocketFrameReader::new(100_000);
        assert!(read(&mut reader, &stream, size) == Ok(expected.clone()), "in pieces of {size}");
        assert_eq!(reader.take_ping().as_deref(), Some(&b"last"[..]), "only the latest is answered");
        assert_eq!(reader.take_ping(), None);
        assert!(!reader.is_closed());
    }
}

#[test]
fn each_violation_has_its_close_code() {
    let unmasked = |frame: Frame| {
        let mut bytes = Vec::new();
        frame.format(&mut bytes).expect("writing to memory cannot fail");
        bytes
    };
    let changed = |mut bytes: Vec<u8>, at: usize, bits: u8| {
        bytes[at] ^= bits;
        bytes
    };
    let good = data(Data::Binary, true, b"x");
    let large = [&[0x82, 0xff, 0, 0, 0, 0, 0, 1, 0, 0][..], &MASK].concat();
    let cases = [
        (data(Data::Text, true, b"x"), WebSocketFrameError::Text, 1003),
        (
            unmasked(Frame::message(&b"x"[..], OpCode::Data(Data::Binary), true)),
            WebSocketFrameError::Protocol,
            1002,
        ),
        (changed(good.clone(), 0, 0x40), WebSocketFrameError::Protocol, 1002),
        (changed(good.clone(), 0, 0x10), WebSocketFrameError::Protocol, 1002),
        // Opcodes 3 and 11 are reserved.
        (changed(good.clone(), 0, 0x01), WebSocketFrameError::Protocol, 1002),
        (changed(good.clone(), 0, 0x09), WebSocketFrameError::Protocol, 1002),
        // A length of 1, encoded in 16 bits.
        ([&[0x82, 0xfe, 0, 1][..], &MASK, b"x"].concat(), WebSocketFrameError::Protocol, 1002),
        // A fragmented ping, and a ping of 126 bytes.
        (changed(bytes(Frame::ping(&b"x"[..])), 0, 0x80), WebSocketFrameError::Protocol, 1002),
        ([&[0x89, 0xfe, 0, 126][..], &MASK].concat(), WebSocketFrameError::Protocol, 1002),
        (data(Data::Continue, true, b"x"), WebSocketFrameError::Protocol, 1002),
        ([data(Data::Binary, false, b"x"), good.clone()].concat(), WebSocketFrameError::Protocol, 1002),
        (bytes(Frame::from_close_payload(&[3])), WebSocketFrameError::Protocol, 1002),
        (close(1005, ""), WebSocketFrameError::Protocol, 1002),
        (bytes(Frame::from_close_payload(&[3, 232, 0xff])), WebSocketFrameError::NotUtf8, 1007),
        // The header announces 65536 bytes, and none has arrived.
        (large, WebSocketFrameError::TooLarge, 1009),
        (
            [data(Data::Binary, false, &[0; 60]), data(Data::Continue, true, &[0; 41])].concat(),
            WebSocketFrameError::TooLarge,
            1009,
        ),
    ];
    for (number, (bytes, fault, code)) in cases.into_iter().enumerate() {
        for size in [1, bytes.len()] {
            assert_eq!(
                read(&mut WebSocketFrameReader::new(100), &bytes, size),
                Err(fault),
                "case {number}: {bytes:x?}"
            );
        }
        assert_eq!(u16::from(fault.code()), code);
    }
}

#[test]
fn a_close_frame_is_echoed_and_ends_the_input() {
    for (frame, code) in [
        (bytes(Frame::close(None)), 1000),
        (close(1000, ""), 1000),
        (close(1001, "bye"), 1001),
        (close(4000, ""), 4000),
    ] {
        let mut reader = WebSocketFrameReader::new(100);
        let stream = [data(Data::Binary, true, b"x"), frame, data(Data::Text, true, b"late")].concat();
        assert_eq!(read(&mut reader, &stream, stream.len()).as_deref(), Ok(&b"x"[..]));
        assert!(reader.is_closed());
        assert_eq!(reader.close_code().map(u16::from), Some(code));
    }
}

#[test]
fn random_input_does_not_panic_or_expand() {
    let mut random = rand::rngs::SmallRng::seed_from_u64(1);
    for _ in 0..20_000 {
        let mut reader = WebSocketFrameReader::new(1000);
        let mut bytes: Vec<u8> = (0..random.random_range(1..200_usize)).map(|_| random.random()).collect();
        // Mostly plausible: final, known opcode, masked, short.
        if random.random_bool(0.8) {
            bytes[0] = [0x82, 0x02, 0x00, 0x80, 0x89, 0x8a, 0x88][random.random_range(0..7)];
            if let Some(second) = bytes.get_mut(1) {
                *second = 0x80 | random.random_range(0..40_u8);
            }
        }
        let length = bytes.len();
        while let Ok(payload) = reader.decode(&mut bytes) {
            assert!(payload <= length);
            if reader.is_closed() || random.random_bool(0.3) {
                break;
            }
        }
    }
}

trait CloseFrameExt {
    fn from_close_payload(payload: &[u8]) -> Frame;
}

impl CloseFrameExt for Frame {
    fn from_close_payload(payload: &[u8]) -> Frame {
        let mut frame = Frame::ping(payload.to_vec());
        frame.header_mut().opcode = OpCode::Control(Control::Close);
        frame
    }
}
