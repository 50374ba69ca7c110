use std::fmt;

use bytes::{Bytes, BytesMut};

use super::reader::{PropertyReader, RangeCollector};
use super::{PropertyId, PropertyWriter};
use crate::text::Text;
use crate::wire::{FrameReader, put_string};

/// User Properties: name and value pairs in the sender's order. Names may repeat (MQTT 2.2.2.2, 3.1.2.11.8).
///
/// They are stored in wire format and decoded only on iteration, so a long list costs no more than its bytes.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct UserProperties(Bytes);

impl UserProperties {
    pub(crate) fn from_ranges(ranges: RangeCollector<'_>) -> UserProperties {
        UserProperties(ranges.finish())
    }

    /// Returns whether there are no properties.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the pairs in the sender's order.
    pub fn iter(&self) -> impl Iterator<Item = (Text, Text)> + '_ {
        let mut properties = PropertyReader::unprefixed(FrameReader::new(&self.0, 0));
        std::iter::from_fn(move || {
            properties.next().ok().flatten()?;
            properties.pair().ok()
        })
    }

    pub(crate) fn write(&self, out: &mut PropertyWriter<'_>) {
        out.raw(&self.0);
    }
}

impl FromIterator<(Text, Text)> for UserProperties {
    fn from_iter<I: IntoIterator<Item = (Text, Text)>>(pairs: I) -> UserProperties {
        let mut out = BytesMut::new();
        for (name, value) in pairs {
            PropertyWriter::new(&mut out).string(PropertyId::UserProperty, Some(&name));
            put_string(&mut out, &value);
        }
        UserProperties(out.freeze())
    }
}

impl fmt::Debug for UserProperties {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}
