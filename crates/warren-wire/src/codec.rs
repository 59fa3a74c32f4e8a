//! The Protobuf codec of all generated clients and servers: tonic's own, with smaller buffers.
//!
//! A stream's buffers never shrink, and the leader has a stream for each node. With tonic's
//! defaults of 8 KiB and 32 KiB, one burst of messages would cost it that much per node for good.

use prost::Message;
use std::marker::PhantomData;
use tonic::codec::{BufferSettings, Codec};
use tonic_prost::{ProstDecoder, ProstEncoder};

/// The initial size of a buffer. It grows to fit the largest message.
const BUFFER_BYTES: usize = 1024;
/// Messages that are ready at the same time are sent together, until they reach this size.
const BATCH_BYTES: usize = 4 * 1024;

/// Encodes messages of type `T`, and decodes those of type `U`.
pub(crate) struct SmallBufferCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for SmallBufferCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> Codec for SmallBufferCodec<T, U>
where
    T: Message + 'static,
    U: Message + Default + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(BufferSettings::new(BUFFER_BYTES, BATCH_BYTES))
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(BufferSettings::new(BUFFER_BYTES, BATCH_BYTES))
    }
}
