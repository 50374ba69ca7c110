//! The gRPC codec of all streams: protobuf with small initial buffers.
//!
//! Each open stream holds one buffer per direction, and every broker keeps a watch stream open. With a
//! thousand brokers, the initial size therefore dominates a replica's buffer memory. Buffers grow for larger
//! messages.
use std::marker::PhantomData;

use prost::Message;
use tonic::codec::BufferSettings;
use tonic_prost::{ProstDecoder, ProstEncoder};

/// The initial buffer size in bytes. This is the smallest capacity that `bytes` reallocates when a buffer is
/// used up, and most watch messages are smaller.
const INITIAL_BUFFER_SIZE: usize = 1_024;
/// Ready messages are batched up to about this many bytes, which is tonic's default.
const YIELD_THRESHOLD: usize = 32 * 1_024;

pub(crate) fn buffer_settings() -> BufferSettings {
    BufferSettings::new(INITIAL_BUFFER_SIZE, YIELD_THRESHOLD)
}

/// A protobuf [`tonic::codec::Codec`] that encodes `T` and decodes `U`.
#[derive(Debug)]
pub struct Codec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for Codec<T, U> {
    fn default() -> Codec<T, U> {
        Codec(PhantomData)
    }
}

impl<T, U> tonic::codec::Codec for Codec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> ProstEncoder<T> {
        ProstEncoder::new(buffer_settings())
    }

    fn decoder(&mut self) -> ProstDecoder<U> {
        ProstDecoder::new(buffer_settings())
    }
}
