//! Maps common topics to per-device topics.

use std::fmt;

use minicbor::{Decode, Decoder, Encode, Encoder, decode, encode};

use revoq_mqtt::ClientMap;

use super::{Pattern, Subject};
use crate::names::NameError;

/// Maps topics common to all clients of a tenant, such as `v1/devices/me/#`, to per-client topics, such as
/// `devices/${device}/#`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct TopicMap {
    theirs: String,
    ours: Pattern,
}

impl TopicMap {
    /// From two topic filters that end in `/#` and have no other wildcard. Only the second may have
    /// variables.
    ///
    /// # Errors
    /// Names the invalid filter.
    pub fn new(theirs: &str, ours: &str) -> Result<TopicMap, NameError> {
        let error = |text, rule| NameError::new("topic filter", text, rule);
        let levels =
            |text| levels(text).ok_or_else(|| error(text, "it ends in /#, and has no other wildcard"));
        let plain: Pattern = levels(theirs)?.parse()?;
        if theirs.contains("${") || theirs.starts_with('$') {
            return Err(error(theirs, "without variables: all clients call it so; `$` does not begin it"));
        }
        if ours.starts_with("$SYS") {
            return Err(error(ours, "what is under $SYS is the node's own"));
        }
        Ok(TopicMap { theirs: plain.to_string(), ours: levels(ours)?.parse()? })
    }

    /// The levels that it means, without `/#`: no other map of the tenant has the same.
    pub fn key(&self) -> &str {
        &self.theirs
    }

    /// The client-side topic filter.
    pub fn theirs(&self) -> String {
        format!("{}/#", self.theirs)
    }

    /// The mapped topic filter, with variables.
    pub fn ours(&self) -> String {
        format!("{}/#", self.ours)
    }

    /// For one client.
    pub fn resolve(&self, subject: &Subject<'_>) -> ClientMap {
        ClientMap { theirs: self.theirs.clone(), ours: self.ours.resolve(subject) }
    }

    pub(crate) fn needs_details(&self) -> bool {
        self.ours.needs_details()
    }
}

/// The prefix before `/#`.
fn levels(filter: &str) -> Option<&str> {
    let levels = filter.strip_suffix("/#")?;
    levels.split('/').all(|level| level != "+" && level != "#").then_some(levels)
}

impl fmt::Display for TopicMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} as {}", self.theirs(), self.ours())
    }
}

impl<C> Encode<C> for TopicMap {
    fn encode<W: encode::Write>(&self, e: &mut Encoder<W>, _: &mut C) -> Result<(), encode::Error<W::Error>> {
        e.array(2)?.str(&self.theirs())?.str(&self.ours())?.ok()
    }
}

impl<'b, C> Decode<'b, C> for TopicMap {
    fn decode(d: &mut Decoder<'b>, c: &mut C) -> Result<Self, decode::Error> {
        let [theirs, ours]: [&str; 2] = d.decode_with(c)?;
        TopicMap::new(theirs, ours).map_err(decode::Error::message)
    }
}
