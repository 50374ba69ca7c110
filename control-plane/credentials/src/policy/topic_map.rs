//! Maps common topics to per-device topics.

use std::fmt;
use std::sync::Arc;

use minicbor::{Decode, Decoder, Encode, Encoder, decode, encode};

use revoq_mqtt::{ClientMap, MappedPrefix, PrefixPart};

use super::Pattern;
use super::pattern::{PatternPart, PolicyVariable};
use super::subject::VariableValues;
use crate::features::Feature;
use crate::names::{LabelKey, NameError};

/// Maps topics common to all clients of a tenant, such as `v1/devices/me/#`, to per-client topics, such as
/// `devices/${device}/#`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct TopicMap {
    theirs: Arc<str>,
    ours: Pattern,
    /// `ours` in the form that all clients share.
    prefix: Arc<PrefixTemplate>,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct PrefixTemplate {
    parts: Arc<[PrefixPart]>,
    /// The variable of each value that `parts` refers to.
    variables: Vec<PolicyVariable>,
}

impl PrefixTemplate {
    fn new(pattern: &Pattern) -> PrefixTemplate {
        let mut variables = Vec::from_iter(pattern.variables());
        variables.sort_unstable();
        variables.dedup();
        let parts = pattern.parts().map(|part| match part {
            PatternPart::Text(text) => PrefixPart::Text(text.into()),
            PatternPart::Variable(name) => {
                let variable = PolicyVariable::of_valid(name);
                PrefixPart::Value(variables.partition_point(|other| *other < variable))
            }
        });
        PrefixTemplate { parts: parts.collect(), variables }
    }

    /// Fails where [`Pattern::resolve`] does.
    fn resolve(&self, values: &VariableValues) -> Option<MappedPrefix> {
        let values: Box<[Arc<str>]> =
            self.variables.iter().map(|variable| values.get(variable).cloned()).collect::<Option<_>>()?;
        let is_reserved =
            matches!(self.parts.first(), Some(PrefixPart::Value(index)) if values[*index].starts_with('$'));
        (!is_reserved).then(|| MappedPrefix::new(self.parts.clone(), values))
    }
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
        let ours = levels(ours)?.parse()?;
        Ok(TopicMap { theirs: plain.as_str().into(), prefix: Arc::new(PrefixTemplate::new(&ours)), ours })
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

    /// Binds one client's values.
    pub(super) fn resolve(&self, values: &VariableValues) -> ClientMap {
        ClientMap { theirs: self.theirs.clone(), ours: self.prefix.resolve(values) }
    }

    pub(super) fn uses(&self, variable: &PolicyVariable) -> bool {
        self.prefix.variables.binary_search(variable).is_ok()
    }

    /// The feature that this map requires besides [`Feature::Policies`].
    pub fn feature(&self) -> Option<Feature> {
        self.theirs.starts_with('$').then_some(Feature::Format6)
    }

    /// Whether the per-client topic contains the value of this label.
    pub fn uses_label(&self, key: &LabelKey) -> bool {
        self.uses(&PolicyVariable::Label(key.clone()))
    }

    /// Whether the per-client topic depends on labels or credential fields.
    pub fn needs_details(&self) -> bool {
        self.prefix.variables.iter().any(PolicyVariable::needs_details)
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
