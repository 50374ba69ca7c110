//! Authorization policies for clients.

use revoq_api::AuthenticatedCaller;
use revoq_credentials::policy::{Action, lint};
use revoq_credentials::{Attachment, PolicyName, TenantName};
use revoq_proto::convert::policies::{policy, to_policy};
use revoq_proto::convert::{ConvertError, parse, parse_optional};
use revoq_proto::v1;
use revoq_replica::Error;

use super::Handlers;
use crate::admin::{
    ClientIdentity, PolicyChangeResult, PolicySummary, PolicyTestRequest, ResolvedPolicyStatement,
};

impl Handlers {
    pub(super) async fn apply_policy(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ApplyPolicyRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        let source = request.policy.ok_or(ConvertError::missing("policy"))?;
        let (tenant, policy) = policy(&source)?;
        let attachment = request.clients.map(Attachment::try_from).transpose()?;
        let beside = request.beside.map(beside).transpose()?;
        let mut change = self.operations.apply_policy(caller, tenant, policy, attachment, beside).await?;
        // Only the source text has line numbers.
        change.warnings.extend(lint(&source.text).iter().map(ToString::to_string));
        Ok(changed(change))
    }

    pub(super) async fn list_policies(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ListPoliciesRequest,
    ) -> Result<v1::ListPoliciesResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let found = self.operations.list_policies(caller, &tenant).await?;
        let policies = found.items.into_iter().map(|policy| listed(&tenant, policy)).collect();
        Ok(v1::ListPoliciesResponse { policies, revision: found.revision.0 })
    }

    pub(super) async fn show_policy(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::PolicyName,
    ) -> Result<v1::ShowPolicyResponse, Error> {
        let (tenant, name) = (parse("tenant", &request.tenant)?, parse("name", &request.name)?);
        let (policy, clients, revision) = self.operations.show_policy(caller, &tenant, &name).await?;
        Ok(v1::ShowPolicyResponse {
            policy: Some(to_policy(&tenant, &policy)),
            clients: clients.iter().map(v1::PolicyClients::from).collect(),
            revision: revision.0,
        })
    }

    pub(super) async fn attach_policy(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::AttachPolicyRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        let (tenant, policy) = (parse("tenant", &request.tenant)?, parse("policy", &request.policy)?);
        let clients = request.clients.ok_or(ConvertError::missing("clients"))?.try_into()?;
        let attached = !request.detach;
        Ok(changed(self.operations.attach_policy(caller, tenant, policy, clients, attached).await?))
    }

    pub(super) async fn delete_policy(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::PolicyName,
    ) -> Result<v1::ChangeResponse, Error> {
        let (tenant, name) = (parse("tenant", &request.tenant)?, parse("name", &request.name)?);
        Ok(changed(self.operations.delete_policy(caller, tenant, name).await?))
    }

    pub(super) async fn test_policies(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::TestPolicyRequest,
    ) -> Result<v1::TestPolicyResponse, Error> {
        let client = client(request.subject)?;
        let action = u8::try_from(request.action)
            .ok()
            .and_then(Action::from_code)
            .ok_or_else(|| Error::invalid("action", request.action, "give connect, publish or subscribe"))?;
        let request = PolicyTestRequest::new(action, &request.topic, request.qos, request.retain)?;
        let tested = self.operations.test_policies(caller, &client, &request).await?;
        Ok(v1::TestPolicyResponse {
            allowed: tested.allowed,
            by: tested.by.map(statement),
            is_open: tested.is_open,
            revision: tested.revision.0,
        })
    }

    pub(super) async fn explain_policies(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ExplainPolicyRequest,
    ) -> Result<v1::ExplainPolicyResponse, Error> {
        let client = client(request.subject)?;
        let explained = self.operations.explain_policies(caller, &client).await?;
        Ok(v1::ExplainPolicyResponse {
            statements: explained.statements.into_iter().map(statement).collect(),
            revision: explained.revision.0,
            is_open: explained.is_open,
        })
    }
}

fn changed(PolicyChangeResult { revision, warnings }: PolicyChangeResult) -> v1::ChangeResponse {
    v1::ChangeResponse { revision: revision.0, warnings }
}

fn beside(wire: v1::apply_policy_request::Beside) -> Result<(PolicyName, Attachment), ConvertError> {
    let clients = wire.clients.ok_or(ConvertError::missing("clients"))?;
    Ok((parse("policy", &wire.policy)?, clients.try_into()?))
}

fn client(subject: Option<v1::PolicySubject>) -> Result<ClientIdentity, Error> {
    let subject = subject.ok_or(ConvertError::missing("subject"))?;
    Ok(ClientIdentity {
        tenant: parse("subject.tenant", &subject.tenant)?,
        device: parse_optional("subject.device", &subject.device)?,
        client_id: Some(subject.client_id).filter(|client_id| !client_id.is_empty()),
    })
}

fn listed(tenant: &TenantName, policy: PolicySummary) -> v1::list_policies_response::Listed {
    let PolicySummary { name, text, clients, clients_count } = policy;
    v1::list_policies_response::Listed {
        policy: Some(v1::Policy { tenant: tenant.to_string(), name: name.to_string(), text }),
        clients: clients.iter().map(v1::PolicyClients::from).collect(),
        clients_count: u32::try_from(clients_count).unwrap_or(u32::MAX),
    }
}

fn statement(of: ResolvedPolicyStatement) -> v1::PolicyStatement {
    v1::PolicyStatement {
        policy: of.policy.to_string(),
        clients: Some(v1::PolicyClients::from(&of.clients)),
        text: of.statement.to_string(),
        filter: of.filter.unwrap_or_default(),
    }
}
