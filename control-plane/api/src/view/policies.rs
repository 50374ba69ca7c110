//! Policies and policy test results.
use revoq_credentials::policy::built_in;
use std::fmt;

use revoq_proto::v1;
use revoq_proto::v1::policy_clients::Clients as WireClients;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Tabular, fields, non_empty};

/// The maximum number of attachments in a table cell.
const CLIENTS_MAX: usize = 3;

/// The clients that a policy applies to. Give exactly one of `device`, `label` and `all`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Clients)]
pub struct PolicyClientSelector {
    /// The clients of this device.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device: Option<String>,
    /// The clients of devices with this label: `key` or `key=value`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// The value that `label` must have. If omitted, any value matches.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// All clients of the tenant.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all: bool,
}

impl From<v1::PolicyClients> for PolicyClientSelector {
    fn from(wire: v1::PolicyClients) -> PolicyClientSelector {
        match wire.clients {
            Some(WireClients::Device(device)) => {
                PolicyClientSelector { device: Some(device), ..PolicyClientSelector::default() }
            }
            Some(WireClients::Label(of)) => PolicyClientSelector {
                label: Some(of.key),
                value: of.value,
                ..PolicyClientSelector::default()
            },
            Some(WireClients::All(_)) => {
                PolicyClientSelector { all: true, ..PolicyClientSelector::default() }
            }
            None => PolicyClientSelector::default(),
        }
    }
}

impl TryFrom<PolicyClientSelector> for v1::PolicyClients {
    /// A message that describes the valid combinations.
    type Error = &'static str;

    fn try_from(clients: PolicyClientSelector) -> Result<v1::PolicyClients, &'static str> {
        let clients = match clients {
            PolicyClientSelector { device: Some(device), label: None, value: None, all: false } => {
                WireClients::Device(device)
            }
            PolicyClientSelector { device: None, label: Some(key), value, all: false } => {
                let (key, value) = match (key.split_once('='), value) {
                    (Some((key, value)), None) => (key.to_owned(), Some(value.to_owned())),
                    (_, value) => (key.clone(), value),
                };
                WireClients::Label(v1::policy_clients::WithLabel { key, value })
            }
            PolicyClientSelector { device: None, label: None, value: None, all: true } => {
                WireClients::All(v1::policy_clients::All {})
            }
            _ => return Err("give exactly one of device, label (optionally with a value) and all"),
        };
        Ok(v1::PolicyClients { clients: Some(clients) })
    }
}

impl fmt::Display for PolicyClientSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.device, &self.label, &self.value) {
            (Some(device), ..) => write!(f, "device {device}"),
            (None, Some(key), Some(value)) => write!(f, "label {key}={value}"),
            (None, Some(key), None) => write!(f, "label {key}"),
            _ if self.all => f.write_str("all clients"),
            _ => f.write_str("unknown"),
        }
    }
}

/// Formats the first attachments and a count of the rest.
fn abbreviate_attachments(clients: &[PolicyClientSelector], count: usize) -> String {
    let names: Vec<String> = clients.iter().take(CLIENTS_MAX).map(ToString::to_string).collect();
    match count - names.len() {
        0 if count == 0 => "no clients".to_owned(),
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    }
}

/// Whether a canonical line of a policy is a limit.
fn is_limit(line: &str) -> bool {
    line.starts_with("limit ")
}

/// A policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct Policy {
    /// The tenant.
    pub tenant: String,
    /// The policy name.
    pub name: String,
    /// The statements, one per line. May be empty in a long list.
    pub text: String,
    /// The clients that the policy is attached to. In a list of policies, only the first attachments are
    /// included.
    pub clients: Vec<PolicyClientSelector>,
    /// The total number of attachments.
    pub clients_count: usize,
}

impl Policy {
    fn new(policy: Option<v1::Policy>, clients: Vec<v1::PolicyClients>, count: usize) -> Policy {
        let v1::Policy { tenant, name, text } = policy.unwrap_or_default();
        let clients: Vec<PolicyClientSelector> =
            clients.into_iter().map(PolicyClientSelector::from).collect();
        Policy { tenant, name, text, clients_count: count.max(clients.len()), clients }
    }

    /// Formats the first attachments and a count of the rest.
    #[must_use]
    pub fn attached_to(&self) -> String {
        abbreviate_attachments(&self.clients, self.clients_count)
    }

    /// Whether the policy has a statement, and not only limits. Assumed if a long list omits the text.
    #[must_use]
    pub fn has_statements(&self) -> bool {
        self.text.is_empty() || !self.text.lines().all(is_limit)
    }

    /// Whether the policy is the built-in `allow-all`, and is attached.
    #[must_use]
    pub fn opens_tenant(&self) -> bool {
        let open = built_in::allow_all();
        self.is_in_force()
            && self.name.parse().is_ok_and(|name| built_in::is_named_allow_all(&name))
            && self.text == open.to_string()
    }

    /// Whether the policy has a statement, and is attached.
    #[must_use]
    pub fn is_in_force(&self) -> bool {
        self.clients_count > 0 && self.has_statements()
    }

    /// Formats the policy as a file for `policy apply`.
    #[must_use]
    pub fn file(&self) -> String {
        let clients = abbreviate_attachments(&self.clients, self.clients_count);
        format!("# Policy {}, attached to {clients}\n{}", self.name, self.text)
    }
}

impl From<v1::list_policies_response::Listed> for Policy {
    fn from(wire: v1::list_policies_response::Listed) -> Policy {
        let count = usize::try_from(wire.clients_count).unwrap_or(usize::MAX);
        Policy::new(wire.policy, wire.clients, count)
    }
}

impl From<v1::ShowPolicyResponse> for Policy {
    fn from(wire: v1::ShowPolicyResponse) -> Policy {
        Policy::new(wire.policy, wire.clients, 0)
    }
}

impl Tabular for Policy {
    const COLUMNS: &'static [&'static str] = &["name", "attached_to"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields!(self: name, "attached_to" => abbreviate_attachments(&self.clients, self.clients_count))
    }
}

/// A policy statement that applies to a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct PolicyStatement {
    /// The policy.
    pub policy: String,
    /// The attachment through which the policy applies.
    pub clients: PolicyClientSelector,
    /// The statement as written in the policy.
    pub text: String,
    /// The topic filter, expanded for this client. Null if the statement has no filter, or if a variable has
    /// no value.
    pub filter: Option<String>,
}

impl From<v1::PolicyStatement> for PolicyStatement {
    fn from(wire: v1::PolicyStatement) -> PolicyStatement {
        PolicyStatement {
            policy: wire.policy,
            clients: wire.clients.unwrap_or_default().into(),
            text: wire.text,
            filter: non_empty(wire.filter),
        }
    }
}

impl PolicyStatement {
    /// Whether this is a `limit` line, which allows and denies nothing.
    #[must_use]
    pub fn is_limit(&self) -> bool {
        is_limit(&self.text)
    }

    /// Describes the topics that the statement matches for this client.
    fn topics(&self) -> String {
        let mut words = self.text.split(' ');
        let effect = words.next();
        let filter = words.nth(1).filter(|_| !self.is_limit());
        match (&self.filter, filter, effect) {
            (Some(filter), ..) => filter.clone(),
            (None, None, _) => String::new(),
            (None, Some(_), Some("deny")) => "all: a variable has no value".to_owned(),
            (None, Some(_), _) => "none: a variable has no value".to_owned(),
        }
    }
}

impl Tabular for PolicyStatement {
    const COLUMNS: &'static [&'static str] = &["policy", "attached_to", "statement", "topics"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields! { self:
            policy,
            "attached_to" => self.clients,
            "statement" => self.text,
            "topics" => self.topics(),
        }
    }
}

/// The result of evaluating policies for a client's action.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct PolicyTestResult {
    /// Whether the action is allowed.
    pub allowed: bool,
    /// The deciding statement, or null if none matches.
    pub by: Option<PolicyStatement>,
    /// The request is allowed, and `allow-all` is the client's only policy with a statement.
    pub is_open: bool,
    /// The subscription is accepted, but only some of its messages, or none, are delivered. `by` is then the
    /// denying statement. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_filtered: bool,
    /// The `limit addresses` line that an allowed connection must also meet. Omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address_limit: Option<String>,
    /// The revision at which the policies were evaluated.
    pub revision: u64,
}

impl From<v1::TestPolicyResponse> for PolicyTestResult {
    fn from(wire: v1::TestPolicyResponse) -> PolicyTestResult {
        PolicyTestResult {
            allowed: wire.allowed,
            is_filtered: wire.is_filtered,
            address_limit: non_empty(wire.address_limit),
            by: wire.by.map(PolicyStatement::from),
            is_open: wire.is_open,
            revision: wire.revision,
        }
    }
}

impl PolicyTestResult {
    /// Returns a one-line summary.
    #[must_use]
    pub fn summary(&self) -> String {
        let why = match &self.by {
            Some(by) => format!("policy {}, attached to {}: {}", by.policy, by.clients, by.text),
            None if self.is_filtered => "no statement allows all of these topics".to_owned(),
            None => "no statement in the device's policies matches".to_owned(),
        };
        let verdict = match &self.address_limit {
            _ if !self.allowed => "no".to_owned(),
            Some(limit) => format!("only within `{limit}`"),
            None if self.is_filtered => "yes, but deliveries are filtered".to_owned(),
            None => "yes".to_owned(),
        };
        format!("{verdict}: {why} (at revision {})", self.revision)
    }
}
