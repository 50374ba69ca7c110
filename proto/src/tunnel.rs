//! Either end of a `Tunnels.Offer` call. This is internal to the nodes.

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc;
use tonic::Streaming;

use crate::v1::TunnelFrame;

/// The response metadata key of `Messages.Serve` with which a leader asks for an offer.
pub const OFFER_WANTED: &str = "tunnels";

/// The size of the buffer in each direction, and of the largest frame, in bytes.
const BUFFER_BYTES: usize = 64 * 1024;

/// The two directions of a call.
pub struct TunnelEnd {
    /// The frames from the other end.
    pub incoming: Streaming<TunnelFrame>,
    /// The frames for the other end.
    pub outgoing: mpsc::Sender<TunnelFrame>,
}

impl TunnelEnd {
    /// Returns a byte stream, and the future that relays it until both ends have closed. A broken call reads as
    /// the end of the stream.
    pub fn into_stream(self) -> (DuplexStream, impl Future<Output = ()> + Send) {
        let TunnelEnd { mut incoming, outgoing } = self;
        let (stream, relayed) = tokio::io::duplex(BUFFER_BYTES);
        let (mut reader, mut writer) = tokio::io::split(relayed);
        let receive = async move {
            // Dropping the call early would reset it, and the other end could miss a final CONNACK or DISCONNECT.
            while let Ok(Some(frame)) = incoming.message().await {
                _ = writer.write_all(&frame.data).await;
            }
            _ = writer.shutdown().await;
        };
        let send = async move {
            let mut buffer = BytesMut::with_capacity(BUFFER_BYTES);
            // Output for a broken call is discarded, so that its writer goes on to read the end of the stream.
            while let Ok(1..) = reader.read_buf(&mut buffer).await {
                _ = outgoing.send(TunnelFrame { data: buffer.split().freeze(), client: None }).await;
                buffer.reserve(BUFFER_BYTES / 4);
            }
        };
        (stream, async move {
            tokio::join!(receive, send);
        })
    }
}
