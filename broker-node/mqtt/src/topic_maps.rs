//! Topic maps: per-client rewriting of topic prefixes.
//!
//! A map translates between the *client-side* name, which one client uses on the wire, and the *broker-side*
//! name, which routing and all other clients use.

use std::iter::once;
use std::sync::Arc;

use bytes::Bytes;

use crate::topic::{Topic, TopicFilter};

/// A topic map resolved for one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientMap {
    /// The client-side prefix, such as `v1/devices/me`.
    pub theirs: Arc<str>,
    /// The broker-side prefix, such as `devices/pump`. If `None`, the client may neither publish nor
    /// subscribe under the client-side prefix.
    pub ours: Option<MappedPrefix>,
}

/// A broker-side prefix, made of parts that all clients share and of one client's values. It is never held as one
/// text, which could repeat a long value many times.
#[derive(Clone, Debug, Eq)]
pub struct MappedPrefix {
    parts: Arc<[PrefixPart]>,
    values: Box<[Arc<str>]>,
}

/// A part of a [`MappedPrefix`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum PrefixPart {
    /// The same text for all clients.
    Text(Box<str>),
    /// The client's value with this index.
    Value(usize),
}

impl MappedPrefix {
    /// `values` must have every index that `parts` refers to.
    pub fn new(parts: Arc<[PrefixPart]>, values: Box<[Arc<str>]>) -> MappedPrefix {
        MappedPrefix { parts, values }
    }

    fn pieces(&self) -> impl Iterator<Item = &str> + Clone {
        self.parts.iter().map(|part| match part {
            PrefixPart::Text(text) => &**text,
            PrefixPart::Value(index) => &*self.values[*index],
        })
    }
}

/// Compares the texts.
impl PartialEq for MappedPrefix {
    fn eq(&self, other: &MappedPrefix) -> bool {
        (self.parts == other.parts && self.values == other.values)
            || self.pieces().flat_map(str::bytes).eq(other.pieces().flat_map(str::bytes))
    }
}

impl From<&str> for MappedPrefix {
    fn from(text: &str) -> MappedPrefix {
        MappedPrefix::new([PrefixPart::Text(text.into())].into(), [].into())
    }
}

/// The topic maps of one client. The first map whose prefix matches applies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicMaps(Option<Arc<[ClientMap]>>);

/// The result of translating a client-side topic or filter to its broker-side name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Meant<T> {
    /// No map applies, so the name is unchanged.
    Same,
    /// A map applies and yields this broker-side name.
    Other(T),
    /// A map applies, but the client has no broker-side prefix for it, or the result would be too long.
    Nothing,
}

impl<T> Meant<T> {
    /// Returns the broker-side name, if there is one. `original` is the client-side name that was translated.
    pub fn name(self, original: T) -> Option<T> {
        match self {
            Meant::Same => Some(original),
            Meant::Other(name) => Some(name),
            Meant::Nothing => None,
        }
    }
}

impl FromIterator<ClientMap> for TopicMaps {
    fn from_iter<I: IntoIterator<Item = ClientMap>>(maps: I) -> TopicMaps {
        let maps: Arc<[ClientMap]> = maps.into_iter().collect();
        TopicMaps(Some(maps).filter(|maps| !maps.is_empty()))
    }
}

impl TopicMaps {
    /// Returns whether the client has no topic maps.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Translates a client-side topic to its broker-side name.
    pub fn meant_topic(&self, topic: &Topic) -> Meant<Topic> {
        self.to_broker_side(topic.as_bytes(), 0)
    }

    /// Translates a client-side filter to its broker-side name.
    ///
    /// A map applies only if the filter starts with its prefix literally, without wildcards. In a shared
    /// subscription, the part after the share name is translated.
    pub fn meant_filter(&self, filter: &TopicFilter) -> Meant<TopicFilter> {
        if self.is_empty() {
            Meant::Same
        } else {
            self.to_broker_side(filter.as_bytes(), share_prefix_len(filter))
        }
    }

    /// Translates a broker-side topic to its client-side name. Returns `None` if no map applies.
    pub fn called_topic(&self, topic: &Topic) -> Option<Topic> {
        self.to_client_side(topic.as_bytes(), 0)
    }

    /// Translates a broker-side filter to its client-side name. Returns `None` if no map applies.
    pub fn called_filter(&self, filter: &TopicFilter) -> Option<TopicFilter> {
        self.to_client_side(filter.as_bytes(), share_prefix_len(filter))
    }

    /// Returns whether `filter`, as the client wrote it, is at or below the prefix `levels`, such as
    /// `v1/devices/me/#`.
    ///
    /// `filter` is the broker-side filter, and `is_mapped` tells whether it was produced by a topic map.
    pub fn is_called_below(&self, filter: &TopicFilter, is_mapped: bool, levels: &str) -> bool {
        let levels = levels.strip_suffix("/#").unwrap_or(levels).as_bytes();
        let theirs = self.called_filter(filter).filter(|_| is_mapped);
        let theirs = theirs.as_ref().unwrap_or(filter);
        let name = theirs.inner().unwrap_or_else(|| theirs.clone());
        let rest = name.as_bytes().strip_prefix(levels);
        rest.is_some_and(|rest| rest.first().is_none_or(|next| *next == b'/'))
    }

    fn to_broker_side<T: TryFrom<Bytes>>(&self, name: &[u8], from: usize) -> Meant<T> {
        let found = self.maps().find_map(|map| Some((map, strip_levels(&name[from..], once(&*map.theirs))?)));
        match found {
            None => Meant::Same,
            Some((map, rest)) => {
                let ours = map.ours.as_ref().and_then(|ours| join(&name[..from], ours.pieces(), rest));
                ours.map_or(Meant::Nothing, Meant::Other)
            }
        }
    }

    fn to_client_side<T: TryFrom<Bytes>>(&self, name: &[u8], from: usize) -> Option<T> {
        let found = self
            .maps()
            .find_map(|map| Some((map, strip_levels(&name[from..], map.ours.as_ref()?.pieces())?)));
        let (map, rest) = found?;
        join(&name[..from], once(&*map.theirs), rest)
    }

    fn maps(&self) -> impl Iterator<Item = &ClientMap> {
        self.0.iter().flat_map(|maps| maps.iter())
    }
}

/// Returns the length in bytes of the shared subscription prefix, or 0 if there is none.
fn share_prefix_len(filter: &TopicFilter) -> usize {
    filter.inner().map_or(0, |inner| filter.len() - inner.len())
}

/// Returns the rest of `name` if it starts with the whole levels that `pieces` make up.
fn strip_levels<'a, 'b>(name: &'a [u8], mut pieces: impl Iterator<Item = &'b str>) -> Option<&'a [u8]> {
    let rest = pieces.try_fold(name, |rest, piece| rest.strip_prefix(piece.as_bytes()));
    rest.filter(|rest| rest.first().is_none_or(|next| *next == b'/'))
}

/// Concatenates the parts. Returns `None` if the result would be too long.
fn join<'a, T: TryFrom<Bytes>>(
    start: &[u8],
    pieces: impl Iterator<Item = &'a str> + Clone,
    rest: &[u8],
) -> Option<T> {
    let length =
        u16::try_from(start.len() + pieces.clone().map(str::len).sum::<usize>() + rest.len()).ok()?;
    let mut name = Vec::with_capacity(length.into());
    name.extend_from_slice(start);
    pieces.for_each(|piece| name.extend_from_slice(piece.as_bytes()));
    name.extend_from_slice(rest);
    T::try_from(Bytes::from(name)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn maps() -> TopicMaps {
        let map = |theirs: &str, ours: Option<&str>| ClientMap {
            theirs: theirs.into(),
            ours: ours.map(MappedPrefix::from),
        };
        [map("v1/me/site", None), map("v1/me", Some("devices/pump"))].into_iter().collect()
    }

    fn filter(text: &str) -> TopicFilter {
        text.parse().expect("a filter")
    }

    #[test]
    fn filters_with_a_literal_prefix_are_mapped() {
        for (called, meant) in [
            ("v1/me/#", Meant::Other("devices/pump/#")),
            ("v1/me", Meant::Other("devices/pump")),
            ("v1/me/+/1", Meant::Other("devices/pump/+/1")),
            ("$share/v1/v1/me/#", Meant::Other("$share/v1/devices/pump/#")),
            ("$queue/v1/me/a", Meant::Other("$queue/devices/pump/a")),
            ("v1/me/site/1", Meant::Nothing),
            ("v1/men", Meant::Same),
            ("v1/+/a", Meant::Same),
            ("#", Meant::Same),
            ("devices/pump/a", Meant::Same),
        ] {
            let found = maps().meant_filter(&filter(called));
            let expected = match meant {
                Meant::Other(text) => Meant::Other(filter(text)),
                Meant::Same => Meant::Same,
                Meant::Nothing => Meant::Nothing,
            };
            assert_eq!(found, expected, "{called}");
            if let Meant::Other(found) = found {
                assert_eq!(maps().called_filter(&found), Some(filter(called)));
            }
        }
        assert_eq!(TopicMaps::default().meant_filter(&filter("v1/me/#")), Meant::Same);
    }

    #[test]
    fn topic_mapping_ignores_share_prefixes_and_rejects_overlong_results() {
        let topic = |text: &str| text.parse::<Topic>().expect("a topic");
        let meant = |text: &str| maps().meant_topic(&topic(text)).name(topic(text));
        assert_eq!(meant("v1/me/a"), Some(topic("devices/pump/a")));
        assert_eq!(meant("$share/v1/v1/me/a"), Some(topic("$share/v1/v1/me/a")));
        assert_eq!(meant(&format!("v1/me/{}", "x".repeat(65_525))), None);
        assert_eq!(maps().called_topic(&topic("devices/pump/a")), Some(topic("v1/me/a")));
    }
}
