//! Reads arbitrary bytes as WebSocket frames, at once and in pieces.

#[path = "../../../broker-node/broker/src/transport/websocket/frames.rs"]
#[expect(dead_code, reason = "only the reader is used")]
mod frames;

use bytes::Bytes;
use frames::{WebSocketFrameError, WebSocketFrameReader};

use super::EventPairCoverage;

const MESSAGE_BYTES_MAX: u64 = 300;

#[derive(Debug, PartialEq)]
struct Received {
    payload: Vec<u8>,
    ping: Option<Bytes>,
    close: Option<u16>,
}

pub(super) fn run(data: &[u8]) -> EventPairCoverage {
    let mut coverage = EventPairCoverage::default();
    let Some((size, stream)) = data.split_first() else { return coverage };
    let whole = read(stream, usize::MAX);
    assert_eq!(read(stream, usize::from(*size).max(1)), whole, "the boundaries of reads have no effect");
    coverage.note(stream.first());
    match whole {
        Ok(Received { payload, ping, close }) => {
            assert!(payload.len() <= stream.len() && ping.as_ref().is_none_or(|ping| ping.len() <= 125));
            coverage.note((payload.len().checked_ilog2(), ping.is_some(), close));
        }
        Err(error) => coverage.note(u16::from(error.code())),
    }
    coverage
}

fn read(stream: &[u8], size: usize) -> Result<Received, WebSocketFrameError> {
    let mut reader = WebSocketFrameReader::new(MESSAGE_BYTES_MAX);
    let mut payload = Vec::new();
    for piece in stream.to_vec().chunks_mut(size) {
        let count = reader.decode(piece)?;
        payload.extend_from_slice(&piece[..count]);
    }
    Ok(Received { payload, ping: reader.take_ping(), close: reader.close_code().map(u16::from) })
}
