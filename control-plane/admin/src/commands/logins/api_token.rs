//! `revoqctl api-token`: API tokens for the REST API.
use std::time::Duration;

use clap::{Args, Subcommand};
use revoq_credentials::AdministratorName;
use revoq_proto::v1;
use revoq_proto::v1::administrators_client::AdministratorsClient;

use super::administrator::{self, AdministratorRoleArg};
use crate::api::rpc;
use crate::app::CommandContext;
use crate::commands::arguments::ttl_ms;
use crate::error::Error;
use crate::parse;
use crate::view::{Administrator, ApiTokenCreated, List};

/// Manage API tokens for the REST API
#[derive(Debug, Subcommand)]
pub enum ApiTokenCommand {
    /// Create an API token, which is shown only once
    ///
    /// With --tenant, the token is bound to that tenant; otherwise it has the same scope as you.
    Create(CreateApiTokenArgs),
    /// List API tokens
    List,
    /// Remove an API token, so that it is no longer accepted
    Remove {
        /// The name of the API token
        name: AdministratorName,
    },
}

/// The arguments of `api-token create`.
#[derive(Debug, Args)]
pub struct CreateApiTokenArgs {
    /// The name of the API token
    name: AdministratorName,
    /// The role to grant
    #[arg(long, value_enum)]
    role: AdministratorRoleArg,
    /// How long the token is valid, at most 365d [default: 90d]
    #[arg(long, value_parser = parse::lifetime, value_name = "DURATION")]
    ttl: Option<Duration>,
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`].
pub async fn run(app: &mut CommandContext<'_>, command: ApiTokenCommand) -> Result<(), Error> {
    match command {
        ApiTokenCommand::Create(arguments) => create(app, arguments).await,
        ApiTokenCommand::List => {
            let mut response = administrator::all(app).await?;
            response.administrators.retain(|one| one.by_token);
            app.output.list(&List::<Administrator>::new(response.revision, response.administrators))
        }
        ApiTokenCommand::Remove { name } => remove(app, &name).await,
    }
}

/// Removes an API token, and never an administrator of the same name.
async fn remove(app: &mut CommandContext<'_>, name: &AdministratorName) -> Result<(), Error> {
    let mut tokens = administrator::all(app).await?.administrators;
    let namesakes = tokens.iter().filter(|one| one.name == name.as_str()).count();
    tokens.retain(|one| one.by_token && one.name == name.as_str());
    let api = match tokens.as_slice() {
        [] => {
            let remedy = "`revoqctl api-token list` shows the existing tokens";
            return Err(Error::NotFound { what: "API token", value: name.to_string(), remedy });
        }
        // Without its tenant, the name could refer to a cluster-wide administrator.
        [only] if namesakes > 1 => app.api()?.limited_to(only.tenant.parse().ok()),
        [_] => app.api()?,
        several if several.iter().any(|token| token.tenant.is_empty()) => app.api()?,
        _ => return Err(Error::Usage(format!("several tenants have an API token {name}: give --tenant"))),
    };
    administrator::remove(app, &api, "API token", name).await
}

async fn create(app: &mut CommandContext<'_>, arguments: CreateApiTokenArgs) -> Result<(), Error> {
    let CreateApiTokenArgs { name, role, ttl } = arguments;
    let request = v1::CreateAccessRequest {
        name: name.to_string(),
        role: role.wire(),
        tenant: app.scope().await?.map_or_default(|tenant| tenant.to_string()),
        ttl_ms: ttl_ms(ttl),
    };
    let call = rpc!(AdministratorsClient::create_access);
    let created = ApiTokenCreated::from(app.api()?.change(request, call).await?);
    app.note(&format!(
        "This token is a secret, and is not shown again. It is valid until {}.",
        created.not_after
    ));
    let text = format!("{}\n", created.token.as_deref().unwrap_or_default());
    app.output.document_or_text(&created, || text)
}
