//! The client attributes that policy variables refer to.

use super::pattern::Variable;
use crate::names::Labels;

/// The values that one client has for the variables of a [`Pattern`](super::Pattern).
#[derive(Debug, Clone, Copy)]
pub struct Subject<'a> {
    /// `${device}`: the name of its device.
    pub device: Value<'a>,
    /// `${client_id}`: its client identifier.
    pub client_id: Value<'a>,
    /// `${username}`: the User Name of its CONNECT.
    pub username: Value<'a>,
    /// `${tenant}`: the name of its tenant.
    pub tenant: Value<'a>,
    /// `${label.NAME}`: the labels of its device.
    pub labels: &'a Labels,
    /// `${cert.cn}`: the common name in its certificate.
    pub certificate_name: Value<'a>,
    /// `${cert.san.uri}`: the URI among the alternative names in its certificate. One with `/` cannot be part
    /// of a level; `urn:uuid:…` has none.
    pub certificate_uri: Value<'a>,
}

/// The value of a variable.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Value<'a> {
    /// This text.
    Known(&'a str),
    /// There is none.
    #[default]
    Unset,
    /// There is one that must not get into topics, such as a token that a client sends as its username.
    Secret,
}

impl<'a> From<Option<&'a str>> for Value<'a> {
    fn from(text: Option<&'a str>) -> Value<'a> {
        text.map_or(Value::Unset, Value::Known)
    }
}

/// Nothing is known.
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
    /// The value of a variable, if it can be part of one level: anything else could reach topics that the
    /// filter does not mean.
    pub(super) fn level(&self, variable: &Variable) -> Option<&str> {
        let value = match variable {
            Variable::Device => self.device,
            Variable::ClientId => self.client_id,
            Variable::Username => self.username,
            Variable::Tenant => self.tenant,
            Variable::Label(key) => {
                self.labels.get(key).map_or(Value::Unset, |value| Value::Known(value.as_str()))
            }
            Variable::CertificateName => self.certificate_name,
            Variable::CertificateUri => self.certificate_uri,
        };
        match value {
            Value::Known(text) if !text.is_empty() && !text.contains(['/', '+', '#', '\0']) => Some(text),
            _ => None,
        }
    }
}
