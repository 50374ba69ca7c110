//! Evaluates a client's permissions with the same code as broker nodes, and reports the deciding statement.

use revoq_credentials::limits::CLIENT_ID_BYTES_MAX;
use revoq_credentials::policy::{Statement, Value};
use revoq_credentials::{
    Attachment, DeviceName, Millis, PolicyName, Revision, Rules, Subject, TenantName, Username, query,
};
use revoq_mqtt::TopicMaps;
use revoq_rows::Reader;

use super::{ClientRequest, Details, Operations, found_tenant};
use crate::access::{Action, Caller, Reach};
use crate::error::Error;

/// The client to evaluate. Its other attributes are taken from its device.
pub(crate) struct Client {
    pub(crate) tenant: TenantName,
    /// `None` for an anonymous client.
    pub(crate) device: Option<DeviceName>,
    /// Defaults to the device name.
    pub(crate) client_id: Option<String>,
}

/// A policy statement that applies to a client.
pub(crate) struct ClientStatement {
    pub(crate) policy: PolicyName,
    /// The attachment through which the policy applies.
    pub(crate) clients: Attachment,
    pub(crate) statement: Statement,
    /// The topic filter resolved for this client. `None` if the statement has no filter or a variable is
    /// unset.
    pub(crate) filter: Option<String>,
}

/// The result of evaluating a client's request against the policies.
pub(crate) struct Tested {
    pub(crate) allowed: bool,
    /// The deciding statement; `None` if none matches.
    pub(crate) by: Option<ClientStatement>,
    /// Whether the tenant has no policies in force, so that everything is allowed.
    pub(crate) is_open: bool,
    pub(crate) revision: Revision,
}

/// All statements that apply to a client.
pub(crate) struct Explained {
    /// In evaluation order.
    pub(crate) statements: Vec<ClientStatement>,
    /// As in [`PolicyTestResult`].
    pub(crate) is_open: bool,
    pub(crate) revision: Revision,
}

impl Operations {
    pub(crate) async fn test_policies(
        &self,
        caller: &Caller,
        client: &Client,
        request: &ClientRequest,
    ) -> Result<Tested, Error> {
        let permit = self.access.permit(caller, Action::TestPolicies, Reach::Tenant(&client.tenant))?;
        let reader = self.read(permit).await?;
        let Rights { statements, rules, maps, is_open } = rights(&reader, client, self.now())?;
        // `None` if the topic maps make the topic unavailable to this client.
        let decision = match request {
            ClientRequest::Connect => Some(rules.connect()),
            ClientRequest::Publish { topic, qos, retain } => {
                let topic = maps.meant_topic(topic).name(topic.clone());
                topic.map(|topic| rules.publish(topic, *qos, *retain))
            }
            ClientRequest::Subscribe { filter, qos } => {
                let filter = maps.meant_filter(filter).name(filter.clone());
                filter.map(|filter| rules.subscribe(filter, *qos))
            }
        };
        let is_open = is_open && decision.is_some();
        let by = decision.and_then(|decision| decision.by);
        Ok(Tested {
            allowed: is_open || decision.is_some_and(|decision| decision.allowed),
            by: by.and_then(|by| statements.into_iter().nth(by)),
            is_open,
            revision: Revision(reader.applied()),
        })
    }

    pub(crate) async fn explain_policies(
        &self,
        caller: &Caller,
        client: &Client,
    ) -> Result<Explained, Error> {
        let permit = self.access.permit(caller, Action::ExplainPolicies, Reach::Tenant(&client.tenant))?;
        let reader = self.read(permit).await?;
        let Rights { statements, is_open, .. } = rights(&reader, client, self.now())?;
        Ok(Explained { statements, is_open, revision: Revision(reader.applied()) })
    }
}

/// The policies and topic maps that apply to a client.
struct Rights {
    /// In evaluation order.
    statements: Vec<ClientStatement>,
    rules: Rules,
    maps: TopicMaps,
    /// Whether no policies are in force, so that everything is allowed.
    is_open: bool,
}

/// Returns the topic maps resolved for a client.
pub(super) fn topic_maps(reader: &dyn Reader, client: &Client, now: Millis) -> Result<TopicMaps, Error> {
    Ok(rights(reader, client, now)?.maps)
}

fn rights(reader: &dyn Reader, client: &Client, now: Millis) -> Result<Rights, Error> {
    found_tenant(reader, &client.tenant)?;
    if let Some(long) = client.client_id.as_ref().filter(|id| id.len() > CLIENT_ID_BYTES_MAX) {
        return Err(Error::invalid("client_id", long, format!("at most {CLIENT_ID_BYTES_MAX} bytes")));
    }
    let details = details(reader, client, now)?;
    let device = client.device.as_ref().map(DeviceName::as_str);
    let subject = Subject {
        device: value(device),
        client_id: value(client.client_id.as_deref().or(device)),
        username: value(details.username.as_ref().map(Username::as_str)),
        tenant: Value::Known(client.tenant.as_str()),
        labels: &details.labels,
        certificate_name: value(details.common_name.as_deref()),
        certificate_uri: value(details.uri.as_deref()),
    };
    let policies = query::policies_in_force(reader, &client.tenant)?;
    let mut statements = Vec::new();
    for (clients, policy) in policies.of(client.device.as_ref(), &details.labels) {
        statements.extend(policy.statements().iter().map(|statement| ClientStatement {
            policy: policy.name.clone(),
            clients: clients.clone(),
            statement: statement.clone(),
            filter: statement.filter.as_ref().and_then(|filter| filter.resolve(&subject)),
        }));
    }
    let rules = Rules::compile(statements.iter().map(|of| &of.statement), &subject);
    let maps = policies.maps().map(|map| map.resolve(&subject)).collect();
    Ok(Rights { statements, rules, maps, is_open: !policies.are_in_force() })
}

/// Converts an optional attribute to the value of a policy variable.
fn value(text: Option<&str>) -> Value<'_> {
    text.map_or(Value::Unset, Value::Known)
}

/// Takes the client's attributes from its device, its newest usable certificate and its first usable
/// password.
fn details(reader: &dyn Reader, client: &Client, now: Millis) -> Result<Details, Error> {
    let (tenant, Some(device)) = (&client.tenant, &client.device) else { return Ok(Details::default()) };
    if query::device(reader, tenant, device)?.is_none() {
        return Err(Error::NotFound { what: "device", value: format!("{tenant}/{device}") });
    }
    let certificates = query::certificates_of_device(reader, tenant, device)?;
    let valid = certificates.iter().filter(|of| !of.status.state.is_denied() && of.not_after >= now);
    let passwords = query::passwords_of_device(reader, tenant, device)?;
    let password = passwords.iter().find(|password| !password.status.state.is_denied());
    Ok(Details::of(reader, tenant, device, valid.max_by_key(|of| of.issued), password)?)
}
