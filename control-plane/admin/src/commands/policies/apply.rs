//! `revoqctl policy apply`: applies a policy file or a built-in policy.
use std::path::Path;

use revoq_credentials::policy::built_in::{self, OWN_TOPICS, SERVICE_LABEL, SERVICES};
use revoq_credentials::policy::{AttachedPolicy, lint};
use revoq_credentials::{Policy, PolicyName, TenantName};
use revoq_proto::v1;
use revoq_proto::v1::apply_policy_request::Beside;
use revoq_proto::v1::policies_client::PoliciesClient;
use revoq_proto::v1::rehearse_policy_request::Change;
use tonic::Code;

use super::{ApplyPolicyArgs, PolicyNameArgs, confirm_first_attachment, show};
use crate::api::{ControlPlaneClient, rpc};
use crate::app::CommandContext;
use crate::commands::revocation::transition::is_interactive;
use crate::error::Error;
use crate::files;
use crate::view::PolicyClientSelector;

/// Runs the command.
///
/// # Errors
/// As [`run`](super::run).
pub(super) async fn run(app: &mut CommandContext<'_>, arguments: &ApplyPolicyArgs) -> Result<(), Error> {
    let name = &arguments.name;
    let mut clients = arguments.clients.wire();
    let (source, restricts) = match (&arguments.file, built_in::find(name.name.as_str())) {
        (Some(file), _) => read(name.name.clone(), file)?,
        (None, Some(AttachedPolicy { policy, clients: usual })) => {
            if name.name.as_str() == OWN_TOPICS {
                return own_topics(app, arguments, &policy, clients.unwrap_or_else(|| (&usual).into())).await;
            }
            if built_in::is_allow_all(&policy) {
                clients.get_or_insert_with(|| (&usual).into());
            }
            (policy.to_string(), !built_in::is_allow_all(&policy))
        }
        (None, None) => {
            let remedy = format!(
                "without a file, name a built-in policy: {}. For your own policy, give its file, or - for standard input",
                built_in::NAMES.join(", ")
            );
            return Err(Error::value("NAME", name.name.as_str(), remedy));
        }
    };
    let api = app.api()?;
    if restricts && !arguments.how.dry_run {
        let affected = match clients.clone() {
            None if is_interactive() => widest_attachment(&api, name.wire(&app.tenant().await?)).await?,
            given => given,
        };
        confirm_first_attachment(app, &api, affected.as_ref()).await?;
    }
    let whom =
        clients.clone().map(|clients| format!(" and attached to {}", PolicyClientSelector::from(clients)));
    let whom = whom.unwrap_or_default();
    let request = request(&app.tenant().await?, name.name.as_str(), source, clients, None);
    arguments
        .how
        .make(app, Change::Apply(request), &format!("policy {} is applied{whom}", name.name), "")
        .await
}

/// An existing attachment of a policy, preferably that to all clients. An attached policy with only limits
/// replaces `allow-all` when it gains a statement.
async fn widest_attachment(
    api: &ControlPlaneClient,
    name: v1::PolicyName,
) -> Result<Option<v1::PolicyClients>, Error> {
    match show(api, name).await {
        Err(Error::Status(status)) if status.code() == Code::NotFound => Ok(None),
        found => {
            let widest = found?.clients.into_iter().max_by_key(|clients| clients.all);
            Ok(widest.and_then(|clients| v1::PolicyClients::try_from(clients).ok()))
        }
    }
}

/// Reads and validates a policy file. The text is sent unchanged, so that errors cite the file's own line
/// numbers. Also returns whether the policy has a statement.
fn read(name: PolicyName, file: &Path) -> Result<(String, bool), Error> {
    let source = files::read_text(file)?;
    let policy = lint(&source)
        .and_then(|()| Policy::parse(name, &source))
        .map_err(|problem| Error::Policy { path: file.to_owned(), problem })?;
    Ok((source, policy.has_statements()))
}

fn request(
    tenant: &TenantName,
    name: &str,
    text: String,
    clients: Option<v1::PolicyClients>,
    beside: Option<Beside>,
) -> v1::ApplyPolicyRequest {
    let policy = Some(v1::Policy { tenant: tenant.to_string(), name: name.to_owned(), text });
    v1::ApplyPolicyRequest { policy, clients, beside, before: None }
}

/// Attaches the device and service policies in one change, so that no client is locked out in between.
/// Idempotent.
async fn own_topics(
    app: &mut CommandContext<'_>,
    arguments: &ApplyPolicyArgs,
    policy: &Policy,
    clients: v1::PolicyClients,
) -> Result<(), Error> {
    let api = app.api()?;
    let dry_run = arguments.how.dry_run;
    if !dry_run {
        confirm_first_attachment(app, &api, Some(&clients)).await?;
    }
    let tenant = &app.tenant().await?;
    let services = services_policy(app, &api, tenant, dry_run).await?;
    let request = request(tenant, OWN_TOPICS, policy.to_string(), Some(clients.clone()), services);
    let option = if *tenant == TenantName::default() { String::new() } else { format!(" --tenant {tenant}") };
    let done = format!("policy {OWN_TOPICS} is attached to {}", PolicyClientSelector::from(clients));
    let advice = format!(
        "A device may publish and subscribe under devices/ITS-NAME/. Anything not allowed is denied.\n\
         Services may use every topic: `revoqctl device create NAME --label {SERVICE_LABEL}=yes{option}`, or, for \
         an existing device, `revoqctl policy attach {SERVICES} --device NAME{option}`\n"
    );
    arguments.how.make(app, Change::Apply(request), &done, &advice).await
}

/// Creates the `services` policy, and returns its attachment. An existing one is left unchanged, because it may have been edited.
async fn services_policy(
    app: &mut CommandContext<'_>,
    api: &ControlPlaneClient,
    tenant: &TenantName,
    dry_run: bool,
) -> Result<Option<Beside>, Error> {
    let policy = built_in::services().policy;
    let text = policy.to_string();
    let name = PolicyNameArgs { name: policy.name };
    match show(api, name.wire(tenant)).await {
        Err(Error::Status(status)) if status.code() == Code::NotFound && dry_run => {
            app.note(&format!("Policy {SERVICES} would be created too, and devices with the label {SERVICE_LABEL}=yes would lose nothing."));
            return Ok(None);
        }
        Err(Error::Status(status)) if status.code() == Code::NotFound => {
            api.change(request(tenant, SERVICES, text, None, None), rpc!(PoliciesClient::apply)).await?;
        }
        there => {
            if there?.text != text {
                app.note(&format!("Policy {SERVICES} already exists, and is left unchanged."));
            }
        }
    }
    Ok(Some(Beside { policy: SERVICES.to_owned(), clients: Some((&built_in::services().clients).into()) }))
}
