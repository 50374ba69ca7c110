//! Conversions of policies, their attachments, and topic maps.
use revoq_credentials::policy::PolicyError;
use revoq_credentials::{Attachment, Policy, TenantName, TopicMap};

use super::ConvertError;
use super::values::parse;
use crate::v1;
use v1::policy_clients::{All, Clients, WithLabel};

/// Converts a tenant's policy to protobuf.
#[must_use]
pub fn to_policy(tenant: &TenantName, policy: &Policy) -> v1::Policy {
    v1::Policy { tenant: tenant.to_string(), name: policy.name.to_string(), text: policy.to_string() }
}

/// Parses a policy and its tenant.
///
/// # Errors
/// Fails if a name or statement is invalid. For a statement, the error gives the line number.
pub fn policy(wire: &v1::Policy) -> Result<(TenantName, Policy), ConvertError> {
    let tenant = parse("policy.tenant", &wire.tenant)?;
    let name = parse("policy.name", &wire.name)?;
    Ok((tenant, Policy::parse(name, &wire.text).map_err(|error| policy_error(&error))?))
}

/// Attributes an error to the text of a policy in a request.
#[must_use]
pub fn policy_error(error: &PolicyError) -> ConvertError {
    ConvertError::new("policy.text", &error.found, format!("line {}: {}", error.line, error.remedy))
}

/// Converts a tenant's topic map to protobuf.
#[must_use]
pub fn to_topic_map(tenant: &TenantName, map: &TopicMap) -> v1::TopicMap {
    v1::TopicMap { tenant: tenant.to_string(), theirs: map.theirs(), ours: map.ours() }
}

/// Parses a topic map and its tenant.
///
/// # Errors
/// Fails if a filter or the tenant name is invalid.
pub fn topic_map(wire: &v1::TopicMap) -> Result<(TenantName, TopicMap), ConvertError> {
    let map = TopicMap::new(&wire.theirs, &wire.ours).map_err(|error| ConvertError::name("map", error))?;
    Ok((parse("map.tenant", &wire.tenant)?, map))
}

impl From<&Attachment> for v1::PolicyClients {
    fn from(attachment: &Attachment) -> v1::PolicyClients {
        let clients = match attachment {
            Attachment::Device(device) => Clients::Device(device.to_string()),
            Attachment::Label(key, value) => Clients::Label(WithLabel {
                key: key.to_string(),
                value: value.as_ref().map(ToString::to_string),
            }),
            Attachment::Tenant => Clients::All(All {}),
        };
        v1::PolicyClients { clients: Some(clients) }
    }
}

impl TryFrom<v1::PolicyClients> for Attachment {
    type Error = ConvertError;

    fn try_from(wire: v1::PolicyClients) -> Result<Attachment, ConvertError> {
        Ok(match wire.clients.ok_or(ConvertError::missing("clients"))? {
            Clients::Device(device) => Attachment::Device(parse("clients.device", &device)?),
            Clients::Label(WithLabel { key, value }) => {
                let value = value.map(|value| parse("clients.label.value", &value)).transpose()?;
                Attachment::Label(parse("clients.label.key", &key)?, value)
            }
            Clients::All(All {}) => Attachment::Tenant,
        })
    }
}
