use std::num::{NonZeroU16, NonZeroU32};
use std::ops::Range;

use bytes::{Bytes, BytesMut};

use super::PropertyId;
use crate::fault::Fault;
use crate::ids::SubscriptionId;
use crate::text::{Text, check_text};
use crate::topic::check_topic;
use crate::wire::FrameReader;

/// Reads the properties of one packet in sequence.
///
/// After each call to [`PropertyReader::next`], call exactly one of the other methods to read the value.
pub(crate) struct PropertyReader<'a> {
    reader: FrameReader<'a>,
    /// Offset of the current property's identifier in the frame.
    start: usize,
    /// Bit set of the identifiers read so far.
    seen: u64,
}

impl<'a> PropertyReader<'a> {
    /// Consumes Property Length and the properties from `packet`.
    pub(crate) fn new(packet: &mut FrameReader<'a>) -> Result<PropertyReader<'a>, Fault> {
        let len = packet.varint()?;
        let reader = packet.split(len as usize)?;
        Ok(PropertyReader::unprefixed(reader))
    }

    /// Reads properties that have no length prefix.
    pub(crate) fn unprefixed(reader: FrameReader<'a>) -> PropertyReader<'a> {
        PropertyReader { start: reader.position(), reader, seen: 0 }
    }

    pub(crate) fn frame(&self) -> &'a Bytes {
        self.reader.frame()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.reader.is_empty()
    }

    /// Returns the next property's identifier, or `None` at the end.
    pub(crate) fn next(&mut self) -> Result<Option<PropertyId>, Fault> {
        if self.reader.is_empty() {
            return Ok(None);
        }
        self.start = self.reader.position();
        // An identifier is a Variable Byte Integer, but all defined identifiers fit in one byte.
        let id = PropertyId::from_u8(self.reader.u8()?).ok_or(Fault::Property)?;
        let bit = 1 << id as u8;
        if self.seen & bit != 0 && !id.may_repeat() {
            return Err(Fault::PropertyRepeated);
        }
        self.seen |= bit;
        Ok(Some(id))
    }

    pub(crate) fn flag(&mut self) -> Result<bool, Fault> {
        match self.reader.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Fault::PropertyValue),
        }
    }

    pub(crate) fn u16(&mut self) -> Result<u16, Fault> {
        self.reader.u16()
    }

    pub(crate) fn nonzero_u16(&mut self) -> Result<NonZeroU16, Fault> {
        NonZeroU16::new(self.reader.u16()?).ok_or(Fault::PropertyValue)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, Fault> {
        self.reader.u32()
    }

    pub(crate) fn nonzero_u32(&mut self) -> Result<NonZeroU32, Fault> {
        NonZeroU32::new(self.reader.u32()?).ok_or(Fault::PropertyValue)
    }

    pub(crate) fn subscription_id(&mut self) -> Result<SubscriptionId, Fault> {
        SubscriptionId::new(self.reader.varint()?).ok_or(Fault::PropertyValue)
    }

    pub(crate) fn string<T: TryFrom<Bytes, Error = Fault>>(&mut self) -> Result<T, Fault> {
        self.reader.string()
    }

    pub(crate) fn binary(&mut self) -> Result<Bytes, Fault> {
        self.reader.binary()
    }

    pub(crate) fn pair(&mut self) -> Result<(Text, Text), Fault> {
        Ok((self.reader.string()?, self.reader.string()?))
    }

    /// Validates a User Property and returns its range in the frame, including the identifier.
    pub(crate) fn user_property(&mut self) -> Result<Range<usize>, Fault> {
        check_text(self.reader.raw()?)?;
        check_text(self.reader.raw()?)?;
        Ok(self.start..self.reader.position())
    }

    /// Validates a property that the server forwards unaltered ([MQTT-3.3.2-4], -15 to -20) and returns its
    /// range in the frame. Fails with [`Fault::Property`] for any other property.
    pub(crate) fn forwarded(&mut self, id: PropertyId) -> Result<Range<usize>, Fault> {
        match id {
            PropertyId::PayloadFormatIndicator => {
                self.flag()?;
            }
            PropertyId::ContentType => check_text(self.reader.raw()?)?,
            PropertyId::ResponseTopic => check_topic(self.reader.raw()?)?,
            PropertyId::CorrelationData => {
                self.reader.raw()?;
            }
            PropertyId::UserProperty => return self.user_property(),
            _ => return Err(Fault::Property),
        }
        Ok(self.start..self.reader.position())
    }
}

/// Concatenates ranges of a frame. The result is a slice of the frame if the ranges are adjacent, and a copy
/// otherwise.
pub(crate) struct RangeCollector<'a> {
    frame: &'a Bytes,
    slice: Range<usize>,
    copy: BytesMut,
}

impl<'a> RangeCollector<'a> {
    pub(crate) fn new(frame: &'a Bytes) -> RangeCollector<'a> {
        RangeCollector { frame, slice: 0..0, copy: BytesMut::new() }
    }

    pub(crate) fn add(&mut self, range: Range<usize>) {
        if !self.copy.is_empty() {
            self.copy.extend_from_slice(&self.frame[range]);
        } else if self.slice.is_empty() {
            self.slice = range;
        } else if self.slice.end == range.start {
            self.slice.end = range.end;
        } else {
            self.copy.extend_from_slice(&self.frame[self.slice.clone()]);
            self.copy.extend_from_slice(&self.frame[range]);
        }
    }

    pub(crate) fn finish(self) -> Bytes {
        if self.copy.is_empty() { self.frame.slice(self.slice) } else { self.copy.freeze() }
    }
}
