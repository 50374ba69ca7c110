//! The client attributes that policy variables refer to.

use std::borrow::Cow;
use std::sync::Arc;

use super::pattern::PolicyVariable;
use crate::names::Labels;

/// The values that one client has for the variables of a [`Pattern`](super::Pattern).
#[derive(Debug, Clone, Copy)]
pub struct Subject<'a> {
    /// `${device}`: the device name.
    pub device: Value<'a>,
    /// `${client_id}`: the client identifier.
    pub client_id: Value<'a>,
    /// `${username}`: the User Name in CONNECT.
    pub username: Value<'a>,
    /// `${tenant}`: the tenant name.
    pub tenant: Value<'a>,
    /// `${label.NAME}`: the device's labels.
    pub labels: &'a Labels,
    /// `${cert.cn}`: the common name in the client certificate.
    pub certificate_name: Value<'a>,
    /// `${cert.san.uri}`: the URI among the client certificate's subject alternative names. A URI that
    /// contains `/` cannot be part of a topic level; `urn:uuid:…` can.
    pub certificate_uri: Value<'a>,
}

/// The value of a variable.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Value<'a> {
    /// The variable has this value.
    Known(&'a str),
    /// The variable has no value.
    #[default]
    Unset,
    /// The value must not appear in topics, such as a token that a client sends as its username.
    Secret,
}

impl<'a> From<Option<&'a str>> for Value<'a> {
    fn from(text: Option<&'a str>) -> Value<'a> {
        text.map_or(Value::Unset, Value::Known)
    }
}

/// All variables are unset.
impl Default for Subject<'_> {
    fn default() -> Self {
        const NO_LABELS: &Labels = &Labels::new();
        Subject {
            device: Value::Unset,
            client_id: Value::Unset,
            username: Value::Unset,
            tenant: Value::Unset,
            labels: NO_LABELS,
            certificate_name: Value::Unset,
            certificate_uri: Value::Unset,
        }
    }
}

impl Subject<'_> {
    /// The value of a variable, if it is valid within one topic level. Any other value could make the filter
    /// match unintended topics.
    pub(super) fn level(&self, variable: &PolicyVariable) -> Option<Cow<'_, str>> {
        let value = match variable {
            PolicyVariable::Device => self.device,
            PolicyVariable::ClientId => self.client_id,
            PolicyVariable::EscapedClientId => return self.escaped_client_id(),
            PolicyVariable::Username => self.username,
            PolicyVariable::Tenant => self.tenant,
            PolicyVariable::Label(key) => {
                self.labels.get(key).map_or(Value::Unset, |value| Value::Known(value.as_str()))
            }
            PolicyVariable::CertificateName => self.certificate_name,
            PolicyVariable::CertificateUri => self.certificate_uri,
        };
        match value {
            Value::Known(text) if !text.is_empty() && !text.contains(['/', '+', '#', '\0']) => {
                Some(text.into())
            }
            _ => None,
        }
    }

    /// `${client_id.escaped}`, which only a wildcard or a zero byte makes invalid.
    fn escaped_client_id(&self) -> Option<Cow<'_, str>> {
        match self.client_id {
            Value::Known(id) if id.contains(['+', '#', '\0']) => None,
            Value::Known(id) if !id.is_empty() => Some(id.replace('%', "%25").replace('/', "%2F").into()),
            _ => Some("%00".into()),
        }
    }
}

/// A client's valid values of some variables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct VariableValues(
    /// Ordered by variable.
    Box<[(PolicyVariable, Arc<str>)]>,
);

impl VariableValues {
    pub(super) fn of(subject: &Subject<'_>, is_used: impl Fn(&PolicyVariable) -> bool) -> VariableValues {
        let fixed = [
            PolicyVariable::Device,
            PolicyVariable::ClientId,
            PolicyVariable::EscapedClientId,
            PolicyVariable::Username,
            PolicyVariable::Tenant,
            PolicyVariable::CertificateName,
            PolicyVariable::CertificateUri,
        ];
        let labels = subject.labels.keys().cloned().map(PolicyVariable::Label);
        let used = fixed.into_iter().chain(labels).filter(is_used);
        let mut values: Box<[(PolicyVariable, Arc<str>)]> = used
            .filter_map(|variable| subject.level(&variable).map(|value| (variable, value.into())))
            .collect();
        values.sort_unstable();
        VariableValues(values)
    }

    pub(super) fn get(&self, variable: &PolicyVariable) -> Option<&Arc<str>> {
        let position = self.0.binary_search_by(|(other, _)| other.cmp(variable)).ok()?;
        Some(&self.0[position].1)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &(PolicyVariable, Arc<str>)> {
        self.0.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_escaped_client_id_is_one_level_unless_it_has_a_wildcard() {
        for (id, level) in
            [("a/b", Some("a%2Fb")), ("a%2Fb", Some("a%252Fb")), ("", Some("%00")), ("a+", None), ("#", None)]
        {
            let subject = Subject { client_id: Value::Known(id), ..Subject::default() };
            assert_eq!(subject.level(&PolicyVariable::EscapedClientId).as_deref(), level, "{id}");
        }
    }
}
