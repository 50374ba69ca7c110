//! Maps common topics to per-device topics.

use std::fmt;

use minicbor::{Decode, Decoder, Encode, Encoder, decode, encode};

use revoq_mqtt::ClientMap;

use super::{Pattern, Subject};
use crate::features::Feature;
use crate::names::{LabelKey, NameError};

/// Maps topics common to all clients of a tenant, such as `v1/devices/me/#`, to per-client topics, such as
/// `devices/${device}/#`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct TopicMap {
    theirs: String,
    ours: Pattern,
}

impl TopicMap {
    /// Creates a map from the client-side filter `theirs` to the mapped filter `ours`. Both must end in `/#`
    /// and contain no other wildcard. Only `ours` may contain variables.
    ///
    /// # Errors
    /// Names the invalid filter.
    pub fn new(theirs: &str, ours: &str) -> Result<TopicMap, NameError> {
        let error = |text, rule| NameError::new("topic filter", text, rule);
        let levels =
            |text| levels(text).ok_or_else(|| error(text, "it must end in /# and have no other wildcard"));
        let plain: Pattern = levels(theirs)?.parse()?;
        if theirs.contains("${") {
            return Err(error(theirs, "the client-side filter cannot have variables"));
        }
        if matches!(theirs.split('/').next(), Some("$SYS" | "$revoq" | "$share" | "$queue")) {
            return Err(error(
                theirs,
                "topics under $SYS, $revoq, $share and $queue are reserved for the broker",
            ));
        }
        if ours.starts_with("$SYS") {
            return Err(error(ours, "topics under $SYS are reserved for the broker"));
        }
        Ok(TopicMap { theirs: plain.to_string(), ours: levels(ours)?.parse()? })
    }

    /// The client-side prefix, without `/#`. It is unique within the tenant.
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

    /// Substitutes one client's values.
    pub fn resolve(&self, subject: &Subject<'_>) -> ClientMap {
        ClientMap { theirs: self.theirs.clone(), ours: self.ours.resolve(subject) }
    }

    /// The feature that this map requires besides [`Feature::Policies`].
    pub fn feature(&self) -> Option<Feature> {
        self.theirs.starts_with('$').then_some(Feature::Format6)
    }

    /// Whether the per-client topic contains the value of this label.
    pub fn uses_label(&self, key: &LabelKey) -> bool {
        self.ours.uses_label(key)
    }

    /// Whether the per-client topic depends on labels or credential fields.
    pub fn needs_details(&self) -> bool {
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
