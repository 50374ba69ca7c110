//! Topic names and topic filters (MQTT 4.7, 4.8.2).

use bytes::Bytes;

use crate::fault::Fault;
use crate::text::{Text, scan, string_type};

const SHARE_PREFIX: &[u8] = b"$share/";
const QUEUE_PREFIX: &[u8] = b"$queue/";

string_type! {
    /// Topic Name: at least one character and no wildcards ([MQTT-4.7.3-1], [MQTT-4.7.1-1]).
    ///
    /// The only empty value is [`Topic::unnamed`].
    Topic, check_topic
}

string_type! {
    /// Topic Filter: at least one character, with wildcards only as whole levels and `#` only as the last
    /// level. A `$share/` prefix must be followed by a share name and a filter.
    TopicFilter, check_filter
}

/// One level of a topic filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level<'a> {
    /// A literal level, which may be empty.
    Name(&'a [u8]),
    /// `+`: matches any one level.
    Single,
    /// `#`: matches the parent and any number of levels.
    Multi,
}

impl Topic {
    /// Returns the empty topic name, for a PUBLISH that identifies its topic by Topic Alias (MQTT 3.3.2.3.4).
    pub const fn unnamed() -> Topic {
        Topic(Bytes::new())
    }

    /// Returns whether the topic starts with `$`. Filters that start with a wildcard do not match such topics
    /// ([MQTT-4.7.2-1]).
    pub fn is_reserved(&self) -> bool {
        self.0.first() == Some(&b'$')
    }

    /// Returns whether the topic is under `$SYS/`, where only the server publishes (MQTT 4.7.2).
    pub fn is_system(&self) -> bool {
        self.0.starts_with(b"$SYS/")
    }

    /// Returns whether the topic is under `$revoq/certificate/`, where a client and the server exchange
    /// messages that are never routed.
    #[inline]
    pub fn is_renewal(&self) -> bool {
        self.0.starts_with(b"$revoq/certificate/")
    }

    /// Returns whether the topic is `$revoq/events` or under it, where only the server publishes.
    #[inline]
    pub fn is_event(&self) -> bool {
        matches!(self.0.strip_prefix(b"$revoq/events"), Some([] | [b'/', ..]))
    }

    /// Returns `ID` if the topic is `$SYS/broker/connection/ID/state`, where a mosquitto bridge with that
    /// client identifier reports whether it is connected.
    pub fn bridge_id(&self) -> Option<&[u8]> {
        self.0.strip_prefix(b"$SYS/broker/connection/")?.strip_suffix(b"/state")
    }

    /// Returns whether this client is forbidden to publish to the topic, because it is under `$SYS/` and is
    /// not the client's own [bridge state](Topic::bridge_id), or is a [renewal](Topic::is_renewal) or
    /// [event](Topic::is_event) topic.
    #[inline]
    pub fn is_reserved_for(&self, client_id: &[u8]) -> bool {
        (self.is_system() && self.bridge_id() != Some(client_id)) || self.is_renewal() || self.is_event()
    }

    /// Iterates over the topic levels. Levels may be empty.
    pub fn levels(&self) -> impl Iterator<Item = &[u8]> {
        self.0.split(|&byte| byte == b'/')
    }
}

impl TopicFilter {
    /// Iterates over the filter levels, including any shared subscription prefix. Use [`TopicFilter::inner`]
    /// to strip the prefix first.
    pub fn levels(&self) -> impl Iterator<Item = Level<'_>> {
        self.0.split(|&byte| byte == b'/').map(|level| match level {
            b"+" => Level::Single,
            b"#" => Level::Multi,
            name => Level::Name(name),
        })
    }

    /// Returns whether the filter contains `+` or `#`.
    pub fn has_wildcard(&self) -> bool {
        self.0.iter().any(|byte| matches!(byte, b'+' | b'#'))
    }

    /// Returns whether this is a shared subscription. See [`inner`](TopicFilter::inner).
    pub fn is_shared(&self) -> bool {
        let is_queue = self.0.len() > QUEUE_PREFIX.len() && self.0.starts_with(QUEUE_PREFIX);
        is_queue || self.0.starts_with(SHARE_PREFIX)
    }

    /// Splits a `$share/` subscription into its share name and filter (MQTT 4.8.2). Returns `None` for any
    /// other filter.
    pub fn share(&self) -> Option<(Text, TopicFilter)> {
        let rest = self.0.strip_prefix(SHARE_PREFIX)?;
        let name = rest.iter().position(|&byte| byte == b'/')? + SHARE_PREFIX.len();
        let group = Text::try_from(self.0.slice(SHARE_PREFIX.len()..name)).expect("part of a checked filter");
        Some((group, TopicFilter(self.0.slice(name + 1..))))
    }

    /// Returns the filter of a shared subscription without its prefix, or `None` if the subscription is not
    /// shared.
    ///
    /// The prefix is `$share/NAME/` or `$queue/`. The latter is a non-standard form that predates `$share`
    /// and has a single unnamed group.
    pub fn inner(&self) -> Option<TopicFilter> {
        if let Some((_, inner)) = self.share() {
            return Some(inner);
        }
        self.is_shared().then(|| TopicFilter(self.0.slice(QUEUE_PREFIX.len()..)))
    }
}

/// Returns whether `filter` matches `topic` (MQTT 4.7).
///
/// This compares level by level and is the reference implementation for faster data structures. It does not
/// strip a shared subscription prefix, so pass the result of [`TopicFilter::inner`] for a shared
/// subscription.
pub fn matches(filter: &TopicFilter, topic: &Topic) -> bool {
    let mut names = topic.levels();
    let mut hidden = topic.is_reserved();
    for level in filter.levels() {
        let matched = match level {
            Level::Multi => return !hidden,
            Level::Single => names.next().is_some() && !hidden,
            Level::Name(name) => names.next() == Some(name),
        };
        if !matched {
            return false;
        }
        hidden = false;
    }
    names.next().is_none()
}

pub(crate) fn check_topic(bytes: &[u8]) -> Result<(), Fault> {
    match scan(bytes)? {
        _ if bytes.is_empty() => Err(Fault::TopicEmpty),
        true => Err(Fault::TopicWildcard),
        false => Ok(()),
    }
}

fn check_filter(bytes: &[u8]) -> Result<(), Fault> {
    let has_wildcard = scan(bytes)?;
    match bytes.strip_prefix(SHARE_PREFIX) {
        None if bytes.is_empty() => Err(Fault::FilterEmpty),
        None if !has_wildcard => Ok(()),
        None => check_wildcards(bytes),
        Some(rest) => {
            let name = rest.iter().position(|&byte| byte == b'/').ok_or(Fault::Share)?;
            let has_wildcard = rest[..name].iter().any(|byte| matches!(byte, b'+' | b'#'));
            if name == 0 || has_wildcard || name + 1 == rest.len() {
                return Err(Fault::Share);
            }
            check_wildcards(&rest[name + 1..])
        }
    }
}

/// Checks that `#` occupies the whole last level ([MQTT-4.7.1-1]) and that `+` occupies a whole level
/// ([MQTT-4.7.1-2]).
fn check_wildcards(filter: &[u8]) -> Result<(), Fault> {
    let mut levels = filter.split(|&byte| byte == b'/').peekable();
    while let Some(level) = levels.next() {
        let is_valid = match level {
            b"#" => levels.peek().is_none(),
            b"+" => true,
            name => !name.iter().any(|byte| matches!(byte, b'+' | b'#')),
        };
        if !is_valid {
            return Err(Fault::FilterWildcard);
        }
    }
    Ok(())
}
