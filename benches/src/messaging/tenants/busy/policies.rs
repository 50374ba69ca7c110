//! The policies of the busy tenant, and the auditor who tests them.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use revoq_credentials::Attachment;
use revoq_proto::v1;
use revoq_proto::v1::policies_client::PoliciesClient;
use tonic::Code;
use tonic::transport::Channel;

use super::{BusyTenant, Stage};
use crate::messaging::tenants::tenant::DEVICE;
use crate::servers::admin::fence;

/// The most statements that a policy can have.
const STATEMENTS: usize = 100;
/// This many `${client_id}` fit in the 1,024 bytes of a statement's filter.
const VARIABLES_MAX: usize = 84;
const CLIENT_ID_BYTES: usize = 1_024;

/// Returns a client identifier of the greatest length.
pub(crate) fn long_client_id(number: usize) -> String {
    format!("{number:0CLIENT_ID_BYTES$}")
}

/// Applies full policies whose statements match no request.
pub(crate) async fn apply_short(busy: &BusyTenant, count: usize) -> Result<()> {
    allow_everything(busy).await?;
    for policy in 0..count {
        let text = (0..STATEMENTS).map(|n| format!("deny subscribe +/secret/{policy}/{n}/${{device}}\n"));
        apply(busy, &format!("policy-{policy}"), text.collect()).await?;
    }
    Ok(())
}

/// Applies full policies whose statements repeat `${client_id}`. After a refusal, they repeat it half as often.
pub(crate) async fn apply_expanding(busy: &BusyTenant, count: usize) -> Result<()> {
    allow_everything(busy).await?;
    let mut variables = VARIABLES_MAX;
    let mut policy = 0;
    while policy < count && variables > 0 {
        let level = "${client_id}".repeat(variables);
        let text = (0..STATEMENTS).map(|n| format!("allow publish {policy}/{n}/{level}\n"));
        if apply(busy, &format!("policy-{policy}"), text.collect()).await? {
            policy += 1;
        } else {
            variables /= 2;
        }
    }
    Ok(())
}

/// Starts an auditor who keeps this many policy tests in progress.
pub(crate) async fn test_concurrently(busy: &Arc<BusyTenant>, count: usize) -> Result<()> {
    let channel = busy.tenant.create_auditor().await?.connect().await?;
    (0..count).for_each(|n| busy.on_start(repeat_test(busy.clone(), channel.clone(), n)));
    Ok(())
}

async fn repeat_test(busy: Arc<BusyTenant>, channel: Channel, number: usize) {
    let tenant = busy.tenant.name.clone();
    let request = v1::TestPolicyRequest {
        subject: Some(v1::PolicySubject { tenant, device: DEVICE.into(), client_id: long_client_id(number) }),
        action: v1::PolicyAction::Publish.into(),
        topic: "data".into(),
        ..Default::default()
    };
    let mut policies = PoliciesClient::new(channel);
    loop {
        busy.count(Stage::Load, |outcomes| outcomes.sent += 1);
        let Err(status) = policies.test(request.clone()).await else {
            busy.count(Stage::Load, |outcomes| outcomes.accepted += 1);
            continue;
        };
        busy.count_refusal(Stage::Load, 1, status.message().to_owned());
        if !busy.should_retry().await {
            return;
        }
    }
}

/// This policy is applied first, so that no limit refuses it. Its name sorts last, so it is evaluated last.
async fn allow_everything(busy: &BusyTenant) -> Result<()> {
    let is_applied = apply(busy, "rest", "allow connect\nallow publish,subscribe #\n".into()).await?;
    is_applied.then_some(()).context("the tenant's first policy was refused")
}

/// Attaches a policy to all clients, and waits until it is in force. Returns `false` if a limit refuses it.
async fn apply(busy: &BusyTenant, name: &str, text: String) -> Result<bool> {
    let channel = &busy.tenant.channel;
    let policy = v1::Policy { tenant: busy.tenant.name.clone(), name: name.into(), text };
    let clients = v1::PolicyClients::from(&Attachment::Tenant);
    let request = v1::ApplyPolicyRequest {
        policy: Some(policy),
        clients: Some(clients),
        beside: None,
        ..Default::default()
    };
    let refusals = [Code::InvalidArgument, Code::FailedPrecondition, Code::ResourceExhausted];
    match PoliciesClient::new(channel.clone()).apply(request).await {
        Ok(applied) => {
            busy.count(Stage::Setup, |outcomes| outcomes.accepted += 1);
            fence(channel, applied.into_inner().revision).await.map(|_| true)
        }
        Err(status) if refusals.contains(&status.code()) => {
            busy.count_refusal(Stage::Setup, 1, status.message().to_owned());
            Ok(false)
        }
        Err(status) => Err(status).context("applying a policy"),
    }
}
