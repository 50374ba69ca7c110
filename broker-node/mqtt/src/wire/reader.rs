use std::ops::Range;

use bytes::Bytes;

use super::parse_varint;
use crate::fault::Fault;
use crate::wire::varint_len;

/// A cursor over part of a frame. The values that it returns are slices of the frame.
pub(crate) struct FrameReader<'a> {
    frame: &'a Bytes,
    at: usize,
    end: usize,
}

impl<'a> FrameReader<'a> {
    pub(crate) fn new(frame: &'a Bytes, at: usize) -> FrameReader<'a> {
        FrameReader { frame, at, end: frame.len() }
    }

    pub(crate) fn position(&self) -> usize {
        self.at
    }

    pub(crate) fn frame(&self) -> &'a Bytes {
        self.frame
    }

    #[inline]
    pub(crate) fn remaining(&self) -> usize {
        self.end - self.at
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.at == self.end
    }

    /// Fails with [`Fault::TrailingBytes`] if any bytes are unread.
    pub(crate) fn finish(&self) -> Result<(), Fault> {
        if self.is_empty() { Ok(()) } else { Err(Fault::TrailingBytes) }
    }

    /// Consumes the next `len` bytes and returns a reader over them.
    #[inline]
    pub(crate) fn split(&mut self, len: usize) -> Result<FrameReader<'a>, Fault> {
        let range = self.advance(len)?;
        Ok(FrameReader { frame: self.frame, at: range.start, end: range.end })
    }

    #[inline]
    pub(crate) fn u8(&mut self) -> Result<u8, Fault> {
        let range = self.advance(1)?;
        Ok(self.frame[range.start])
    }

    #[inline]
    pub(crate) fn u16(&mut self) -> Result<u16, Fault> {
        let range = self.advance(2)?;
        Ok(u16::from_be_bytes([self.frame[range.start], self.frame[range.start + 1]]))
    }

    pub(crate) fn u32(&mut self) -> Result<u32, Fault> {
        let range = self.advance(4)?;
        let bytes = self.frame[range].try_into().expect("four bytes");
        Ok(u32::from_be_bytes(bytes))
    }

    /// Reads a Variable Byte Integer, which must use its shortest encoding ([MQTT-1.5.5-1]).
    pub(crate) fn varint(&mut self) -> Result<u32, Fault> {
        match parse_varint(&self.frame[self.at..self.end]) {
            Ok(Some((value, len))) if len == varint_len(value) => {
                self.at += len;
                Ok(value)
            }
            Ok(None) => Err(Fault::Truncated),
            Ok(Some(_)) | Err(()) => Err(Fault::VariableByteInteger),
        }
    }

    /// Reads Binary Data (1.5.6).
    #[inline]
    pub(crate) fn binary(&mut self) -> Result<Bytes, Fault> {
        let range = self.prefixed()?;
        Ok(self.frame.slice(range))
    }

    /// Reads and validates a string.
    #[inline]
    pub(crate) fn string<T: TryFrom<Bytes, Error = Fault>>(&mut self) -> Result<T, Fault> {
        T::try_from(self.binary()?)
    }

    /// Reads a length-prefixed field as a borrowed slice, without touching the frame's reference count.
    #[inline]
    pub(crate) fn raw(&mut self) -> Result<&'a [u8], Fault> {
        let range = self.prefixed()?;
        Ok(&self.frame[range])
    }

    /// Consumes all remaining bytes.
    #[inline]
    pub(crate) fn rest(&mut self) -> Bytes {
        let rest = self.frame.slice(self.at..self.end);
        self.at = self.end;
        rest
    }

    fn prefixed(&mut self) -> Result<Range<usize>, Fault> {
        let len = self.u16()?;
        self.advance(usize::from(len))
    }

    fn advance(&mut self, len: usize) -> Result<Range<usize>, Fault> {
        if len > self.remaining() {
            return Err(Fault::Truncated);
        }
        let start = self.at;
        self.at += len;
        Ok(start..self.at)
    }
}
