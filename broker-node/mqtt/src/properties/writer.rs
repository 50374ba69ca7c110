use bytes::{BufMut, Bytes, BytesMut};

use super::PropertyId;
use crate::error::EncodeError;
use crate::ids::SubscriptionId;
use crate::wire::{put_binary, put_string, put_varint};

/// Appends properties, omitting those that are absent or have their default value.
pub(crate) struct PropertyWriter<'a> {
    out: &'a mut BytesMut,
}

impl<'a> PropertyWriter<'a> {
    pub(crate) fn new(out: &'a mut BytesMut) -> PropertyWriter<'a> {
        PropertyWriter { out }
    }

    /// Appends a boolean property unless it equals `default`.
    pub(crate) fn flag(&mut self, id: PropertyId, value: bool, default: bool) {
        if value != default {
            self.out.put_slice(&[id as u8, u8::from(value)]);
        }
    }

    pub(crate) fn u8(&mut self, id: PropertyId, value: Option<u8>) {
        if let Some(value) = value {
            self.out.put_slice(&[id as u8, value]);
        }
    }

    pub(crate) fn u16(&mut self, id: PropertyId, value: Option<u16>) {
        if let Some(value) = value {
            self.out.put_u8(id as u8);
            self.out.put_u16(value);
        }
    }

    pub(crate) fn u32(&mut self, id: PropertyId, value: Option<u32>) {
        if let Some(value) = value {
            self.out.put_u8(id as u8);
            self.out.put_u32(value);
        }
    }

    pub(crate) fn subscription_id(&mut self, id: SubscriptionId) {
        self.out.put_u8(PropertyId::SubscriptionIdentifier as u8);
        put_varint(self.out, id.get());
    }

    pub(crate) fn string(&mut self, id: PropertyId, value: Option<&impl AsRef<[u8]>>) {
        if let Some(value) = value {
            self.out.put_u8(id as u8);
            put_string(self.out, value);
        }
    }

    pub(crate) fn binary(&mut self, id: PropertyId, value: Option<&Bytes>) -> Result<(), EncodeError> {
        if let Some(value) = value {
            self.out.put_u8(id as u8);
            put_binary(self.out, value)?;
        }
        Ok(())
    }

    /// Appends properties that are already encoded.
    pub(crate) fn raw(&mut self, properties: &[u8]) {
        self.out.put_slice(properties);
    }
}
