//! Evaluates a client's permissions with the same code as broker nodes, and reports the deciding statement.

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::limits::CLIENT_ID_BYTES_MAX;
use revoq_credentials::policy::{Statement, Value};
use revoq_credentials::{
    Attachment, CompiledPolicyRules, DeviceName, Millis, PolicyName, Revision, Subject, TenantName, Username,
    query,
};
use revoq_mqtt::TopicMaps;
use revoq_replica::Error;
use revoq_replica::state::client_attributes::ClientAttributes;
use revoq_rows::Reader;

use super::{AdminOperations, PolicyTestRequest, ensure_tenant_exists};
use crate::access::AccessTarget;

/// The client to evaluate. Its other attributes are taken from its device.
pub(crate) struct ClientIdentity {
    pub(crate) tenant: TenantName,
    /// `None` for an anonymous client.
    pub(crate) device: Option<DeviceName>,
    /// Defaults to the device name.
    pub(crate) client_id: Option<String>,
}

/// A policy statement that applies to a client.
pub(crate) struct ResolvedPolicyStatement {
    pub(crate) policy: PolicyName,
    /// The attachment through which the policy applies.
    pub(crate) clients: Attachment,
    pub(crate) statement: Statement,
    /// The topic filter resolved for this client. `None` if the statement has no filter or a variable is
    /// unset.
    pub(crate) filter: Option<String>,
}

/// The result of evaluating a client's request against the policies.
pub(crate) struct PolicyTestResult {
    pub(crate) allowed: bool,
    /// The deciding statement; `None` if none matches.
    pub(crate) by: Option<ResolvedPolicyStatement>,
    /// Whether the tenant has no policies in force, so that everything is allowed.
    pub(crate) is_open: bool,
    pub(crate) revision: Revision,
}

/// All statements that apply to a client.
pub(crate) struct PolicyExplanation {
    /// In evaluation order.
    pub(crate) statements: Vec<ResolvedPolicyStatement>,
    /// As in [`PolicyTestResult`].
    pub(crate) is_open: bool,
    pub(crate) revision: Revision,
}

impl AdminOperations {
    pub(crate) async fn test_policies(
        &self,
        caller: &AuthenticatedCaller,
        client: &ClientIdentity,
        request: &PolicyTestRequest,
    ) -> Result<PolicyTestResult, Error> {
        let permit =
            self.access.permit_on(caller, AdminAction::TestPolicies, AccessTarget::Tenant(&client.tenant))?;
        let reader = self.read(permit).await?;
        let ClientPermissions { statements, rules, maps, is_open } =
            resolve_permissions(&reader, client, self.now())?;
        // `None` if the topic maps make the topic unavailable to this client.
        let decision = match request {
            PolicyTestRequest::Connect => Some(rules.connect()),
            PolicyTestRequest::Publish { topic, qos, retain } => {
                let topic = maps.meant_topic(topic).name(topic.clone());
                topic.map(|topic| rules.publish(topic, *qos, *retain))
            }
            PolicyTestRequest::Subscribe { filter, qos } => {
                let filter = maps.meant_filter(filter).name(filter.clone());
                filter.map(|filter| rules.subscribe(filter, *qos))
            }
        };
        let is_open = is_open && decision.is_some();
        let by = decision.and_then(|decision| decision.by);
        Ok(PolicyTestResult {
            allowed: is_open || decision.is_some_and(|decision| decision.allowed),
            by: by.and_then(|by| statements.into_iter().nth(by)),
            is_open,
            revision: Revision(reader.applied()),
        })
    }

    pub(crate) async fn explain_policies(
        &self,
        caller: &AuthenticatedCaller,
        client: &ClientIdentity,
    ) -> Result<PolicyExplanation, Error> {
        let permit = self.access.permit_on(
            caller,
            AdminAction::ExplainPolicies,
            AccessTarget::Tenant(&client.tenant),
        )?;
        let reader = self.read(permit).await?;
        let ClientPermissions { statements, is_open, .. } = resolve_permissions(&reader, client, self.now())?;
        Ok(PolicyExplanation { statements, is_open, revision: Revision(reader.applied()) })
    }
}

/// The policies and topic maps that apply to a client.
struct ClientPermissions {
    /// In evaluation order.
    statements: Vec<ResolvedPolicyStatement>,
    rules: CompiledPolicyRules,
    maps: TopicMaps,
    /// Whether no policies are in force, so that everything is allowed.
    is_open: bool,
}

/// Returns the topic maps resolved for a client.
pub(super) fn topic_maps(
    reader: &dyn Reader,
    client: &ClientIdentity,
    now: Millis,
) -> Result<TopicMaps, Error> {
    Ok(resolve_permissions(reader, client, now)?.maps)
}

fn resolve_permissions(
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
    let policies = query::policies_in_force(reader, &client.tenant)?;
    let mut statements = Vec::new();
    for (clients, policy) in policies.of(client.device.as_ref(), &attributes.labels) {
        statements.extend(policy.statements().iter().map(|statement| ResolvedPolicyStatement {
            policy: policy.name.clone(),
            clients: clients.clone(),
            statement: statement.clone(),
            filter: statement.filter.as_ref().and_then(|filter| filter.resolve(&subject)),
        }));
    }
    let rules = CompiledPolicyRules::compile(statements.iter().map(|of| &of.statement), &subject);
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
