//! Unary calls with their message types erased.
//!
//! tonic's code for one call is large, and generic over both messages. `build.rs` routes every generated unary
//! method through this module, so that this code is compiled once rather than for each method. A call costs
//! a few more small allocations, and no copy.

use bytes::{Buf as _, Bytes};
use prost::{EncodeError, Message};
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::{Body, BoxFuture, StdError, http};
use tonic::server::UnaryService;
use tonic::{Request, Response, Status};

use crate::codec::buffer_settings;

/// A message that is to be sent.
pub(crate) type Outgoing = Box<dyn Encode>;

pub(crate) trait Encode: Send + Sync {
    fn encode_into(&self, buffer: &mut EncodeBuf<'_>) -> Result<(), EncodeError>;
}

impl<M: Message> Encode for M {
    fn encode_into(&self, buffer: &mut EncodeBuf<'_>) -> Result<(), EncodeError> {
        self.encode(buffer)
    }
}

/// Encodes any message, and leaves received messages encoded.
pub(crate) struct ErasedCodec;

impl Codec for ErasedCodec {
    type Encode = Outgoing;
    type Decode = Bytes;
    type Encoder = ErasedCodec;
    type Decoder = ErasedCodec;

    fn encoder(&mut self) -> ErasedCodec {
        ErasedCodec
    }

    fn decoder(&mut self) -> ErasedCodec {
        ErasedCodec
    }
}

impl Encoder for ErasedCodec {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, message: Outgoing, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.encode_into(buffer).map_err(|error| Status::internal(error.to_string()))
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}

impl Decoder for ErasedCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}

/// gRPC specifies `INTERNAL` for a message that cannot be parsed.
fn decode<M: Message + Default>(encoded: Bytes) -> Result<M, Status> {
    match M::decode(encoded) {
        Ok(message) => Ok(message),
        Err(error) => Err(Status::internal(error.to_string())),
    }
}

pub(crate) fn erase_request<M: Message + 'static>(request: Request<M>) -> Request<Outgoing> {
    let (metadata, extensions, message) = request.into_parts();
    Request::from_parts(metadata, extensions, Box::new(message))
}

pub(crate) fn decode_response<M: Message + Default>(
    response: Result<Response<Bytes>, Status>,
) -> Result<Response<M>, Status> {
    let (metadata, encoded, extensions) = response?.into_parts();
    Ok(Response::from_parts(metadata, decode(encoded)?, extensions))
}

type PendingResponse = BoxFuture<Response<Outgoing>, Status>;

/// A server's handler for one method.
pub(crate) struct ErasedMethod(Box<dyn FnMut(Request<Bytes>) -> Result<PendingResponse, Status> + Send>);

impl ErasedMethod {
    pub(crate) fn new<M, R, S>(mut method: S) -> ErasedMethod
    where
        M: Message + Default,
        R: Message + 'static,
        S: UnaryService<M, Response = R, Future = BoxFuture<Response<R>, Status>> + Send + 'static,
    {
        ErasedMethod(Box::new(move |request| {
            let (metadata, extensions, encoded) = request.into_parts();
            Ok(erase_response(method.call(Request::from_parts(metadata, extensions, decode(encoded)?))))
        }))
    }
}

fn erase_response<R: Message + 'static>(response: BoxFuture<Response<R>, Status>) -> PendingResponse {
    Box::pin(async {
        let (metadata, message, extensions) = response.await?.into_parts();
        Ok(Response::<Outgoing>::from_parts(metadata, Box::new(message), extensions))
    })
}

impl UnaryService<Bytes> for ErasedMethod {
    type Response = Outgoing;
    type Future = PendingResponse;

    fn call(&mut self, request: Request<Bytes>) -> PendingResponse {
        self.0(request).unwrap_or_else(|status| Box::pin(std::future::ready(Err(status))))
    }
}

/// Serves one call. The future is boxed, so that the compiler does not prove it to be `Send` for each method.
pub(crate) fn serve<B>(
    mut grpc: tonic::server::Grpc<ErasedCodec>,
    method: ErasedMethod,
    request: http::Request<B>,
) -> BoxFuture<http::Response<tonic::body::Body>, !>
where
    B: Body<Error: Into<StdError> + Send> + Send + 'static,
{
    Box::pin(async move { Ok(grpc.unary(method, request).await) })
}
