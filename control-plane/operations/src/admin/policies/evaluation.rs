//! Evaluates a client's permissions with the same code as broker nodes, and reports the deciding statement.

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::limits::CLIENT_ID_BYTES_MAX;
use revoq_credentials::policy::{Value, names_events};
use revoq_credentials::{CompiledPolicyRules, DeviceName, Millis, Subject, TenantName, Username};
use revoq_mqtt::TopicMaps;
use revoq_proto::convert::{ConvertError, parse, parse_optional};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::state::client_attributes::ClientAttributes;
use revoq_rows::{Reader, Write};
use revoq_state::query;

use super::client_request::unknown_action;
use crate::admin::proposed_state::ProposedState;
use crate::admin::{AdminOperations, PolicyTestRequest, ensure_tenant_exists};

/// The client to evaluate. Its other attributes are taken from its device.
pub(crate) struct ClientIdentity {
    pub(crate) tenant: TenantName,
    /// `None` for an anonymous client.
    pub(crate) device: Option<DeviceName>,
    /// Defaults to the device name.
    pub(crate) client_id: Option<String>,
}

impl AdminOperations {
    pub(crate) async fn test_policies(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::TestPolicyRequest,
    ) -> Result<v1::TestPolicyResponse, Error> {
        self.test_policies_after(caller, request, Vec::new()).await
    }

    /// Evaluates a request as if the writes of a dry run had been committed.
    pub(super) async fn test_policies_after(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::TestPolicyRequest,
        writes: Vec<Write>,
    ) -> Result<v1::TestPolicyResponse, Error> {
        let client = client(request.subject)?;
        let action =
            v1::PolicyAction::try_from(request.action).map_err(|_| unknown_action(request.action))?;
        let request = PolicyTestRequest::new(action, &request.topic, request.qos, request.retain)?;
        let permit = self.access.permit_in(caller, AdminAction::TestPolicies, &client.tenant)?;
        let reader = self.read(permit).await?;
        let ClientPermissions { statements, rules, maps, is_open } =
            resolve_permissions(&ProposedState::new(&reader, writes), &client, self.now())?;
        let mut accepts_filtered = false;
        let mut reads_events = false;
        // `None` if the topic is unavailable to this client, because of a topic map or because it is an event.
        let decision = match &request {
            PolicyTestRequest::Connect => Some(rules.connect()),
            PolicyTestRequest::Publish { topic, qos, retain } => {
                let topic = maps.meant_topic(topic).name(topic.clone());
                topic.filter(|topic| !topic.is_event()).map(|topic| rules.publish(topic, *qos, *retain))
            }
            PolicyTestRequest::Receive { topic, qos } => {
                let topic = maps.meant_topic(topic).name(topic.clone());
                reads_events = topic.as_ref().is_some_and(names_events);
                topic.map(|topic| rules.receive(topic, *qos))
            }
            PolicyTestRequest::Subscribe { filter, qos } => {
                let filter = maps.meant_filter(filter).name(filter.clone());
                reads_events = filter.as_ref().is_some_and(names_events);
                accepts_filtered = filter.as_ref().is_some_and(|filter| rules.accepts_filtered(filter));
                filter.map(|filter| rules.subscribe(filter, *qos))
            }
        };
        let is_open = is_open && decision.is_some() && !reads_events;
        let by = decision.and_then(|decision| decision.by);
        let allowed = is_open || decision.is_some_and(|decision| decision.allowed);
        Ok(v1::TestPolicyResponse {
            allowed: allowed || accepts_filtered,
            is_filtered: !allowed && accepts_filtered,
            by: by.and_then(|by| statements.into_iter().nth(by)),
            is_open,
            revision: reader.applied(),
        })
    }

    pub(crate) async fn explain_policies(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ExplainPolicyRequest,
    ) -> Result<v1::ExplainPolicyResponse, Error> {
        let client = client(request.subject)?;
        let permit = self.access.permit_in(caller, AdminAction::ExplainPolicies, &client.tenant)?;
        let reader = self.read(permit).await?;
        let ClientPermissions { statements, is_open, .. } =
            resolve_permissions(&reader, &client, self.now())?;
        Ok(v1::ExplainPolicyResponse { statements, is_open, revision: reader.applied() })
    }
}

/// The policies and topic maps that apply to a client.
pub(crate) struct ClientPermissions {
    /// The statements, which `rules` refers to by index, and then the limits, each in evaluation order.
    pub(crate) statements: Vec<v1::PolicyStatement>,
    pub(crate) rules: CompiledPolicyRules,
    maps: TopicMaps,
    /// Whether no policies are in force, so that everything is allowed.
    pub(crate) is_open: bool,
}

/// Returns the topic maps resolved for a client.
pub(crate) fn topic_maps(
    reader: &dyn Reader,
    client: &ClientIdentity,
    now: Millis,
) -> Result<TopicMaps, Error> {
    Ok(resolve_permissions(reader, client, now)?.maps)
}

pub(crate) fn resolve_permissions(
    reader: &dyn Reader,
    client: &ClientIdentity,
    now: Millis,
) -> Result<ClientPermissions, Error> {
    ensure_tenant_exists(reader, &client.tenant)?;
    if let Some(long) = client.client_id.as_ref().filter(|id| id.len() > CLIENT_ID_BYTES_MAX) {
        return Err(Error::invalid("client_id", long, format!("at most {CLIENT_ID_BYTES_MAX} bytes")));
    }
    let attributes = client_attributes(reader, client, now)?;
    let device = client.device.as_ref().map(DeviceName::as_str);
    let subject = Subject {
        device: value(device),
        client_id: value(client.client_id.as_deref().or(device)),
        username: value(attributes.username.as_ref().map(Username::as_str)),
        tenant: Value::Known(client.tenant.as_str()),
        labels: &attributes.labels,
        certificate_name: value(attributes.common_name.as_deref()),
        certificate_uri: value(attributes.uri.as_deref()),
    };
    let policies =
        query::policies_of_client(reader, &client.tenant, client.device.as_ref(), &attributes.labels)?;
    let mut sources = Vec::new();
    let mut statements = Vec::new();
    let mut limits = Vec::new();
    for (clients, policy) in policies.of(client.device.as_ref(), &attributes.labels) {
        sources.extend(policy.statements());
        let row = |text: String, filter: Option<String>| v1::PolicyStatement {
            policy: policy.name.to_string(),
            clients: Some(v1::PolicyClients::from(&clients)),
            text,
            filter: filter.unwrap_or_default(),
        };
        statements.extend(policy.statements().iter().map(|statement| {
            row(statement.to_string(), statement.filter.as_ref().and_then(|filter| filter.resolve(&subject)))
        }));
        limits.extend(policy.limit_lines().map(|line| row(line, None)));
    }
    statements.append(&mut limits);
    let rules = CompiledPolicyRules::compile(sources, &subject);
    let maps = policies.maps().map(|map| map.resolve(&subject)).collect();
    Ok(ClientPermissions { statements, rules, maps, is_open: !policies.are_in_force() })
}

/// Converts an optional attribute to the value of a policy variable.
fn value(text: Option<&str>) -> Value<'_> {
    text.map_or(Value::Unset, Value::Known)
}

/// Takes the client's attributes from its device, its newest usable certificate and its first usable
/// password.
fn client_attributes(
    reader: &dyn Reader,
    client: &ClientIdentity,
    now: Millis,
) -> Result<ClientAttributes, Error> {
    let (tenant, Some(device)) = (&client.tenant, &client.device) else {
        return Ok(ClientAttributes::default());
    };
    if query::device(reader, tenant, device)?.is_none() {
        return Err(Error::NotFound { what: "device", value: format!("{tenant}/{device}") });
    }
    let certificates = query::certificates_of_device(reader, tenant, device)?;
    let valid = certificates.iter().filter(|of| !of.status.state.is_denied() && of.not_after >= now);
    let passwords = query::passwords_of_device(reader, tenant, device)?;
    let password = passwords.iter().find(|password| !password.status.state.is_denied());
    Ok(ClientAttributes::of(reader, tenant, device, valid.max_by_key(|of| of.issued), password)?)
}

fn client(subject: Option<v1::PolicySubject>) -> Result<ClientIdentity, Error> {
    let subject = subject.ok_or(ConvertError::missing("subject"))?;
    Ok(ClientIdentity {
        tenant: parse("subject.tenant", &subject.tenant)?,
        device: parse_optional("subject.device", &subject.device)?,
        client_id: Some(subject.client_id).filter(|client_id| !client_id.is_empty()),
    })
}
