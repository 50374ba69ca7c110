//! Evaluates a client's permissions with the same code as broker nodes, and reports the deciding statement.

use std::net::IpAddr;

use prost::Message as _;
use revoq_api::AdminAction;
use revoq_credentials::limits::CLIENT_ID_BYTES_MAX;
use revoq_credentials::policy::{ClientLimits, Statement, Value};
use revoq_credentials::{
    Attachment, CompiledPolicyRules, DeviceName, Millis, Policy, Refusal, Subject, TenantName,
    TenantPolicies, Username,
};
use revoq_mqtt::TopicMaps;
use revoq_proto::convert::{ConvertError, parse, parse_optional};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::state::client_attributes::ClientAttributes;
use revoq_rows::Reader;
use revoq_state::query;

use super::client_request::unknown_action;
use crate::admin::{AdminOperations, PolicyTestRequest, Rehearsal, ensure_tenant_exists};

/// The size of the statements that `revoqctl policy explain` returns, with the client's values substituted.
const EXPLANATION_BYTES_MAX: usize = 4 * 1_024 * 1_024; // limit: lists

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
        request: v1::TestPolicyRequest,
    ) -> Result<v1::TestPolicyResponse, Error> {
        self.test_policies_after(request, None).await
    }

    /// Evaluates a request after the changes of a rehearsal, if there is one.
    pub(super) async fn test_policies_after(
        &self,
        request: v1::TestPolicyRequest,
        rehearsal: Option<Rehearsal>,
    ) -> Result<v1::TestPolicyResponse, Error> {
        let client = client(request.subject)?;
        let action =
            v1::PolicyAction::try_from(request.action).map_err(|_| unknown_action(request.action))?;
        let request = PolicyTestRequest::new(action, &request.topic, request.qos, request.retain)?;
        let permit = self.permit_in(AdminAction::TestPolicies, &client.tenant)?;
        let turn = self.policy_turn(&client.tenant).await;
        let proposed = match rehearsal {
            Some(rehearsal) => rehearsal,
            None => self.rehearsal(permit).await?,
        };
        let now = self.now();
        turn.run(move || {
            let client = StoredClient::read(&proposed, &client, now)?;
            let response = client.test(&client.policies(&proposed)?, &request);
            Ok(v1::TestPolicyResponse { revision: proposed.current.applied(), ..response })
        })
        .await
    }

    pub(crate) async fn explain_policies(
        &self,
        request: v1::ExplainPolicyRequest,
    ) -> Result<v1::ExplainPolicyResponse, Error> {
        let client = client(request.subject)?;
        let permit = self.permit_in(AdminAction::ExplainPolicies, &client.tenant)?;
        let turn = self.policy_turn(&client.tenant).await;
        let reader = self.read(permit).await?;
        let now = self.now();
        let explained = turn.run(move || {
            let client = StoredClient::read(&reader, &client, now)?;
            let policies = client.policies(&reader)?;
            let is_open = policies.are_only_allow_all();
            let revision = reader.applied();
            Ok(client.explain(&policies).map(|statements| v1::ExplainPolicyResponse {
                statements,
                is_open,
                revision,
            }))
        });
        explained.await?.map_err(|refusal| self.count_limit(refusal))
    }
}

/// Returns the topic maps resolved for a client. It reads no policy.
pub(crate) fn topic_maps(
    reader: &dyn Reader,
    client: &ClientIdentity,
    now: Millis,
) -> Result<TopicMaps, Error> {
    let mut maps = TenantPolicies::default();
    query::topic_maps(reader, &client.tenant)?.into_iter().for_each(|map| maps.set_map(map));
    Ok(maps.maps_of(&StoredClient::read(reader, client, now)?.subject()))
}

/// A client with the attributes of its device.
pub(crate) struct StoredClient<'a> {
    identity: &'a ClientIdentity,
    attributes: ClientAttributes,
}

impl<'a> StoredClient<'a> {
    pub(crate) fn read(
        reader: &dyn Reader,
        identity: &'a ClientIdentity,
        now: Millis,
    ) -> Result<StoredClient<'a>, Error> {
        ensure_tenant_exists(reader, &identity.tenant)?;
        if let Some(long) = identity.client_id.as_ref().filter(|id| id.len() > CLIENT_ID_BYTES_MAX) {
            return Err(Error::invalid("client_id", long, format!("at most {CLIENT_ID_BYTES_MAX} bytes")));
        }
        Ok(StoredClient { identity, attributes: client_attributes(reader, identity, now)? })
    }

    fn policies(&self, reader: &dyn Reader) -> Result<TenantPolicies, Error> {
        let ClientIdentity { tenant, device, .. } = self.identity;
        Ok(query::policies_of_client(reader, tenant, device.as_ref(), &self.attributes.labels)?)
    }

    pub(crate) fn rules(&self, policies: &TenantPolicies) -> CompiledPolicyRules {
        policies.rules(self.identity.device.as_ref(), &self.attributes.labels, &self.subject())
    }

    /// Like [`StoredClient::rules`], for a connection with another client ID.
    pub(crate) fn rules_with_id(&self, policies: &TenantPolicies, client_id: &str) -> CompiledPolicyRules {
        let subject = Subject { client_id: Value::Known(client_id), ..self.subject() };
        policies.rules(self.identity.device.as_ref(), &self.attributes.labels, &subject)
    }

    /// Whether the same policies apply to the client before and after a change, with the same values.
    pub(crate) fn has_same_rights(
        &self,
        before: &TenantPolicies,
        later: &StoredClient<'_>,
        after: &TenantPolicies,
    ) -> bool {
        self.attributes.labels == later.attributes.labels && self.own(before) == later.own(after)
    }

    /// Whether the client may connect, from this address if it is known.
    pub(crate) fn may_connect(&self, policies: &TenantPolicies, address: Option<IpAddr>) -> bool {
        self.rules(policies).connect().allowed
            && address.is_none_or(|address| ClientLimits::of(self.own(policies)).allows_address(address))
    }

    pub(crate) fn may_subscribe(
        &self,
        policies: &TenantPolicies,
        to: &v1::session_activity::Subscription,
    ) -> bool {
        PolicyTestRequest::new(v1::PolicyAction::Subscribe, &to.filter, to.qos, false)
            .is_ok_and(|request| self.test(policies, &request).allowed)
    }

    fn own<'p>(&self, policies: &'p TenantPolicies) -> Vec<&'p Policy> {
        super::versions::policies_of(policies, self.identity.device.as_ref(), &self.attributes.labels)
    }

    fn subject(&self) -> Subject<'_> {
        let StoredClient { identity, attributes } = self;
        let device = identity.device.as_ref().map(DeviceName::as_str);
        Subject {
            device: value(device),
            client_id: value(identity.client_id.as_deref().or(device)),
            username: value(attributes.username.as_ref().map(Username::as_str)),
            tenant: Value::Known(identity.tenant.as_str()),
            labels: &attributes.labels,
            certificate_name: value(attributes.common_name.as_deref()),
            certificate_uri: value(attributes.uri.as_deref()),
        }
    }

    /// Substitutes the client's values only in the deciding statement. The response has no revision.
    fn test(&self, policies: &TenantPolicies, request: &PolicyTestRequest) -> v1::TestPolicyResponse {
        let rules = self.rules(policies);
        let maps = policies.maps_of(&self.subject());
        let mut accepts_filtered = false;
        // `None` if the topic is unavailable to this client, because of a topic map or because it is an event.
        let decision = match request {
            PolicyTestRequest::Connect => Some(rules.connect()),
            PolicyTestRequest::Publish { topic, qos, retain } => {
                let topic = maps.meant_topic(topic).name(topic.clone());
                topic.filter(|topic| !topic.is_event()).map(|topic| rules.publish(topic, *qos, *retain))
            }
            PolicyTestRequest::Receive { topic, qos } => {
                let topic = maps.meant_topic(topic).name(topic.clone());
                topic.map(|topic| rules.receive(topic, *qos))
            }
            PolicyTestRequest::Subscribe { filter, qos } => {
                let filter = maps.meant_filter(filter).name(filter.clone());
                accepts_filtered = filter.as_ref().is_some_and(|filter| rules.accepts_filtered(filter));
                filter.map(|filter| rules.subscribe(filter, *qos))
            }
        };
        let by =
            decision.and_then(|decision| rules.statement(decision.by?)).and_then(|(policy, statement)| {
                let own = policies.of(self.identity.device.as_ref(), &self.attributes.labels);
                let (clients, _) = own.iter().find(|(_, other)| other.name == policy.name)?;
                Some(self.describe(clients, policy, statement))
            });
        let allowed = decision.is_some_and(|decision| decision.allowed);
        let limits =
            (allowed && *request == PolicyTestRequest::Connect).then(|| ClientLimits::of(self.own(policies)));
        v1::TestPolicyResponse {
            address_limit: limits.and_then(|limits| limits.address_line()).unwrap_or_default(),
            allowed: allowed || accepts_filtered,
            is_filtered: !allowed && accepts_filtered,
            by,
            is_open: allowed && policies.are_only_allow_all(),
            revision: 0,
        }
    }

    /// Returns the statements and then the limits, each in evaluation order. It stops once they are too large.
    fn explain(&self, policies: &TenantPolicies) -> Result<Vec<v1::PolicyStatement>, Refusal> {
        let own = policies.of(self.identity.device.as_ref(), &self.attributes.labels);
        let statements = own.iter().flat_map(|(clients, policy)| {
            policy.statements().iter().map(move |statement| self.describe(clients, policy, statement))
        });
        let limits = own
            .iter()
            .flat_map(|(clients, policy)| policy.limit_lines().map(move |line| row(clients, policy, line)));
        let mut rows = Vec::new();
        let mut bytes = 0;
        for row in statements.chain(limits) {
            bytes += row.encoded_len();
            if bytes > EXPLANATION_BYTES_MAX {
                let remedy = "test single requests with `revoqctl policy test`, or show each policy";
                return Err(Refusal::limit("explanation_bytes_max", EXPLANATION_BYTES_MAX as u64, remedy));
            }
            rows.push(row);
        }
        Ok(rows)
    }

    fn describe(&self, clients: &Attachment, policy: &Policy, statement: &Statement) -> v1::PolicyStatement {
        let filter = statement.filter.as_ref().and_then(|filter| filter.resolve(&self.subject()));
        v1::PolicyStatement {
            filter: filter.unwrap_or_default(),
            ..row(clients, policy, statement.to_string())
        }
    }
}

fn row(clients: &Attachment, policy: &Policy, text: String) -> v1::PolicyStatement {
    v1::PolicyStatement {
        policy: policy.name.to_string(),
        clients: Some(clients.into()),
        text,
        filter: String::new(),
    }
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
        return Err(Error::NotFound { what: "device".into(), value: format!("{tenant}/{device}") });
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

#[cfg(test)]
mod tests {
    use allocation_counter::measure;

    use super::*;

    /// 35 policies of 100 statements, each of which repeats `${client_id}` 80 times.
    fn repeating_policies() -> TenantPolicies {
        let mut policies = TenantPolicies::default();
        let level = "${client_id}".repeat(80);
        for number in 0..35 {
            let text: String = (0..100).map(|n| format!("allow publish {number}/{n}/{level}\n")).collect();
            let policy =
                Policy::parse(format!("p{number}").parse().expect("a name"), &text).expect("a policy");
            policies.attach(policy.name.clone(), Attachment::Tenant);
            policies.set(policy);
        }
        policies
    }

    fn identity(length: usize) -> ClientIdentity {
        ClientIdentity { tenant: TenantName::default(), device: None, client_id: Some("c".repeat(length)) }
    }

    #[test]
    fn a_test_substitutes_only_the_deciding_statement() {
        for length in [80, 800] {
            let policies = repeating_policies();
            let identity = identity(length);
            let client = StoredClient { identity: &identity, attributes: ClientAttributes::default() };
            let topic = format!("34/99/{}", "c".repeat(80 * length));
            let request = PolicyTestRequest::new(v1::PolicyAction::Publish, &topic, 0, false).expect("valid");
            let used = measure(|| {
                assert_eq!(client.test(&policies, &request).by.expect("it matches").filter, topic);
            });
            assert!(used.bytes_max < 1_024 * 1_024, "{used:?}");
        }
    }

    #[test]
    fn an_explanation_is_refused_before_it_outgrows_a_response() {
        let policies = repeating_policies();
        let explain = |length| {
            let identity = identity(length);
            StoredClient { identity: &identity, attributes: ClientAttributes::default() }.explain(&policies)
        };
        assert_eq!(explain(1).expect("it fits").len(), 3_500);
        for length in [100, 1_000] {
            let used = measure(|| assert!(matches!(explain(length), Err(Refusal::Limit { .. }))));
            assert!(used.bytes_max < 3 * EXPLANATION_BYTES_MAX as u64, "{used:?}");
        }
    }
}
