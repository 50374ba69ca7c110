//! `revoqctl policy`: authorization policies.
mod apply;
mod change;
pub mod topic_map;

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use revoq_credentials::{Attachment, DeviceName, LabelKey, LabelValue, PolicyName, TenantName};
use revoq_proto::v1;
use revoq_proto::v1::policies_client::PoliciesClient;
use revoq_proto::v1::rehearse_policy_request::Change;

use super::revocation::transition::{is_interactive, prompt_yes};
use crate::api::{ControlPlaneClient, rpc};
use crate::app::CommandContext;
use crate::error::Error;
use crate::parse;
use crate::view::{List, Policy, PolicyClientSelector, PolicyStatement, PolicyTestResult};
use change::PolicyChangeArgs;

/// Manage policies, which authorize clients to connect, publish and subscribe
#[derive(Debug, Subcommand)]
pub enum PolicyCommand {
    /// Create or replace a policy; `policy apply own-topics` isolates a tenant's devices, and `policy apply allow-all` opens it
    Apply(ApplyPolicyArgs),
    /// List policies and the clients they are attached to
    List,
    /// Show a policy in the format that `policy apply` reads
    Show(PolicyNameArgs),
    /// Attach a policy to clients
    Attach(AttachPolicyArgs),
    /// Detach a policy from clients. A client without a policy has no rights
    Detach(AttachPolicyArgs),
    /// Delete a policy. A client without a policy has no rights
    Delete(DeletePolicyArgs),
    /// Test whether a device may perform an action, and show the deciding statement
    Test(TestPolicyArgs),
    /// Show the statements that apply to a device
    Explain(ExplainPolicyArgs),
}

/// The argument that names a policy.
#[derive(Debug, Args)]
pub struct PolicyNameArgs {
    /// The policy's name
    pub name: PolicyName,
}

impl PolicyNameArgs {
    fn wire(&self, tenant: &TenantName) -> v1::PolicyName {
        v1::PolicyName { tenant: tenant.to_string(), name: self.name.to_string() }
    }
}

/// The clients that a policy is attached to.
#[derive(Debug, Args)]
#[group(multiple = false)]
pub struct PolicyClientsArgs {
    /// Select the clients of this device
    #[arg(long)]
    pub device: Option<DeviceName>,
    /// Select the clients of devices with this label; without a value, any value matches
    #[arg(long, value_name = "KEY[=VALUE]", value_parser = parse::label_or_key)]
    pub label: Option<(LabelKey, Option<LabelValue>)>,
    /// Select all clients of the tenant
    #[arg(long)]
    pub all: bool,
}

impl PolicyClientsArgs {
    fn wire(&self) -> Option<v1::PolicyClients> {
        let label = self.label.clone().map(|(key, value)| Attachment::Label(key, value));
        let device = self.device.clone().map(Attachment::Device);
        let attachment = device.or(label).or(self.all.then_some(Attachment::Tenant));
        attachment.as_ref().map(v1::PolicyClients::from)
    }
}

/// The arguments of `policy apply`.
#[derive(Debug, Args)]
pub struct ApplyPolicyArgs {
    /// The target of the command.
    #[command(flatten)]
    pub name: PolicyNameArgs,
    /// The policy file, or - for standard input. Omit it for a built-in policy: own-topics, services, allow-all
    pub file: Option<PathBuf>,
    /// Additional clients to attach the policy to.
    #[command(flatten)]
    pub clients: PolicyClientsArgs,
    /// The options of the change.
    #[command(flatten)]
    pub how: PolicyChangeArgs,
}

/// The arguments of `policy attach` and `policy detach`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("whom").required(true).args(["device", "label", "all"])))]
pub struct AttachPolicyArgs {
    /// The target of the command.
    #[command(flatten)]
    pub name: PolicyNameArgs,
    /// The clients to attach or detach.
    #[command(flatten)]
    pub clients: PolicyClientsArgs,
    /// The options of the change.
    #[command(flatten)]
    pub how: PolicyChangeArgs,
}

/// The arguments of `policy delete`.
#[derive(Debug, Args)]
pub struct DeletePolicyArgs {
    /// The target of the command.
    #[command(flatten)]
    pub name: PolicyNameArgs,
    /// The options of the change.
    #[command(flatten)]
    pub how: PolicyChangeArgs,
}

/// An action that policies authorize.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum PolicyActionArg {
    /// Start a session.
    Connect,
    /// Publish a message.
    Publish,
    /// Subscribe to a topic filter.
    Subscribe,
    /// Receive a message on a topic.
    Receive,
}

impl From<PolicyActionArg> for v1::PolicyAction {
    fn from(name: PolicyActionArg) -> v1::PolicyAction {
        match name {
            PolicyActionArg::Connect => v1::PolicyAction::Connect,
            PolicyActionArg::Publish => v1::PolicyAction::Publish,
            PolicyActionArg::Subscribe => v1::PolicyAction::Subscribe,
            PolicyActionArg::Receive => v1::PolicyAction::Receive,
        }
    }
}

/// The arguments of `policy explain`, which also identify the client in `policy test`.
#[derive(Debug, Args)]
pub struct ExplainPolicyArgs {
    /// The device
    pub device: DeviceName,
    /// The client identifier [default: the device's name]
    #[arg(long, value_name = "ID")]
    pub client_id: Option<String>,
}

impl ExplainPolicyArgs {
    fn wire(&self, tenant: &TenantName) -> v1::PolicySubject {
        v1::PolicySubject {
            tenant: tenant.to_string(),
            device: self.device.to_string(),
            client_id: self.client_id.clone().unwrap_or_default(),
        }
    }
}

/// The arguments of `policy test`.
#[derive(Debug, Args)]
pub struct TestPolicyArgs {
    /// The client to test.
    #[command(flatten)]
    pub client: ExplainPolicyArgs,
    /// The action to test
    #[arg(value_enum)]
    pub action: PolicyActionArg,
    /// The topic to publish to or receive from, or the topic filter to subscribe to
    #[arg(required_if_eq_any([("action", "publish"), ("action", "subscribe")]))]
    pub topic: Option<String>,
    /// The QoS of the message or subscription
    #[arg(long, value_parser = parse::number(0_u32, Some(2)), default_value_t = 0)]
    pub qos: u32,
    /// Test a retained message
    #[arg(long)]
    pub retain: bool,
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`], [`Error::File`], [`Error::Policy`], [`Error::Unconfirmed`].
pub async fn run(app: &mut CommandContext<'_>, command: PolicyCommand) -> Result<(), Error> {
    match command {
        PolicyCommand::Apply(arguments) => apply::run(app, &arguments).await,
        PolicyCommand::List => {
            let response = list(&app.api()?, &app.tenant().await?).await?;
            app.output.list(&List::<Policy>::new(response.revision, response.policies))
        }
        PolicyCommand::Show(name) => {
            let policy = show(&app.api()?, name.wire(&app.tenant().await?)).await?;
            app.output.document_or_text(&policy, || policy.file())
        }
        PolicyCommand::Attach(arguments) => set(app, &arguments, true).await,
        PolicyCommand::Detach(arguments) => set(app, &arguments, false).await,
        PolicyCommand::Delete(DeletePolicyArgs { name, how }) => {
            let change = Change::Delete(name.wire(&app.tenant().await?));
            how.make(app, change, &format!("policy {} is deleted", name.name), "").await
        }
        PolicyCommand::Test(arguments) => test(app, &arguments).await,
        PolicyCommand::Explain(arguments) => explain(app, &arguments).await,
    }
}

async fn list(api: &ControlPlaneClient, tenant: &TenantName) -> Result<v1::ListPoliciesResponse, Error> {
    api.read(v1::ListPoliciesRequest { tenant: tenant.to_string() }, rpc!(PoliciesClient::list)).await
}

/// Asks an interactive user to confirm the attachment that replaces `allow-all`, unless it is to all clients.
async fn confirm_first_attachment(
    app: &mut CommandContext<'_>,
    api: &ControlPlaneClient,
    clients: Option<&v1::PolicyClients>,
) -> Result<(), Error> {
    let is_for_some = clients.is_some_and(|clients| *clients != (&Attachment::Tenant).into());
    if !is_for_some || !is_interactive() {
        return Ok(());
    }
    let tenant = app.tenant().await?;
    let policies: Vec<_> = list(api, &tenant).await?.policies.into_iter().map(Policy::from).collect();
    if !policies.iter().any(Policy::opens_tenant)
        || policies.iter().filter(|policy| policy.is_in_force()).count() > 1
    {
        return Ok(());
    }
    let preview = format!(
        "This policy replaces allow-all in tenant {tenant}: all other clients will be denied everything.\n\
         To keep them unrestricted for now, first run `revoqctl policy apply services --all`."
    );
    prompt_yes(app, &preview)
}

async fn show(api: &ControlPlaneClient, name: v1::PolicyName) -> Result<Policy, Error> {
    api.read(name, rpc!(PoliciesClient::show)).await.map(Policy::from)
}

/// Attaches or detaches a policy.
async fn set(
    app: &mut CommandContext<'_>,
    arguments: &AttachPolicyArgs,
    attached: bool,
) -> Result<(), Error> {
    let api = app.api()?;
    let clients =
        arguments.clients.wire().ok_or(Error::Usage("give --device, --label or --all".to_owned()))?;
    let policy = arguments.name.wire(&app.tenant().await?);
    if attached
        && !arguments.how.dry_run
        && is_interactive()
        && show(&api, policy.clone()).await?.has_statements()
    {
        confirm_first_attachment(app, &api, Some(&clients)).await?;
    }
    let verb = if attached { "attached to" } else { "detached from" };
    let done = format!("policy {} is {verb} {}", policy.name, PolicyClientSelector::from(clients.clone()));
    let v1::PolicyName { tenant, name: policy } = policy;
    let request = v1::AttachPolicyRequest { tenant, policy, clients: Some(clients), detach: !attached };
    arguments.how.make(app, Change::Attach(request), &done, "").await
}

async fn test(app: &mut CommandContext<'_>, arguments: &TestPolicyArgs) -> Result<(), Error> {
    let request = v1::TestPolicyRequest {
        subject: Some(arguments.client.wire(&app.tenant().await?)),
        action: v1::PolicyAction::from(arguments.action).into(),
        topic: arguments.topic.clone().unwrap_or_default(),
        qos: arguments.qos,
        retain: arguments.retain,
    };
    let test = PolicyTestResult::from(app.api()?.read(request, rpc!(PoliciesClient::test)).await?);
    app.output.document_or_text(&test, || test.summary() + "\n")
}

async fn explain(app: &mut CommandContext<'_>, arguments: &ExplainPolicyArgs) -> Result<(), Error> {
    let request = v1::ExplainPolicyRequest { subject: Some(arguments.wire(&app.tenant().await?)) };
    let response = app.api()?.read(request, rpc!(PoliciesClient::explain)).await?;
    let list = List::<PolicyStatement>::new(response.revision, response.statements);
    let has_none = !response.is_open && list.items.iter().all(PolicyStatement::is_limit);
    let may = if has_none { ": no statement applies to it, so everything is denied" } else { "" };
    app.note(&format!("device {} at revision {}{may}", arguments.device, response.revision));
    app.output.list(&list)
}
