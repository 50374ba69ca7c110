//! `revoqctl sso`: single sign-on for the console.
use std::path::PathBuf;

use clap::{Args, Subcommand};
use revoq_credentials::pem;
use revoq_proto::v1;
use revoq_proto::v1::sso_mappings_client::SsoMappingsClient;
use revoq_proto::v1::sso_providers_client::SsoProvidersClient;
use revoq_proto::v1::sso_sessions_client::SsoSessionsClient;

use super::administrator::AdministratorRoleArg;
use crate::api::rpc;
use crate::app::CommandContext;
use crate::commands::changed;
use crate::commands::revocation::transition::{is_interactive, prompt_yes};
use crate::error::Error;
use crate::fence::WaitArgs;
use crate::files;
use crate::view::{List, SsoMapping, SsoProvider, SsoSession};

/// Manage single sign-on (OIDC) for the web console
#[derive(Debug, Subcommand)]
pub enum SsoCommand {
    /// Set the identity provider, or replace its whole configuration
    Configure(Box<ConfigureSsoArgs>),
    /// Show the identity provider
    Show,
    /// Remove the identity provider and every mapping, and end their sessions
    Remove {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Give a group a role in one tenant (--tenant), or else in the whole cluster
    Map {
        /// The group, exactly as the provider spells it
        group: String,
        /// The role to grant
        #[arg(long, value_enum)]
        role: AdministratorRoleArg,
    },
    /// Take a group's role away, and end the sessions that have it
    Unmap {
        /// The group
        group: String,
    },
    /// List the roles of groups
    Mappings,
    /// List the people who are signed in
    Sessions,
    /// End a person's sessions; only the provider can prevent a new sign-in
    SignOut {
        /// The name or subject, from `sso sessions`
        person: String,
    },
}

/// The arguments of `sso configure`.
#[derive(Debug, Args)]
pub struct ConfigureSsoArgs {
    /// The provider's issuer URL. The setting `outbound_allow` must allow its address
    #[arg(long, value_name = "URL")]
    issuer: String,
    /// The console's client ID at the provider
    #[arg(long, value_name = "ID")]
    client_id: String,
    /// Read the client secret from this file, or - for standard input
    #[arg(long, value_name = "FILE")]
    client_secret_file: PathBuf,
    /// The URL at which browsers reach the console. The redirect URL is URL/sso/callback
    #[arg(long, value_name = "URL")]
    console_url: String,
    /// A scope to request besides openid; repeatable [default: email, profile, and groups if the provider has it]
    #[arg(long, value_delimiter = ',')]
    scope: Vec<String>,
    /// The claim, or JSON pointer, with a person's groups
    #[arg(long, value_name = "CLAIM", default_value = "groups")]
    groups_claim: String,
    /// The claim, or JSON pointer, that names a person in the audit log
    #[arg(long, value_name = "CLAIM", default_value = "email")]
    name_claim: String,
    /// CA certificates to trust for the provider, besides those of the system
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`], [`Error::File`], [`Error::Declined`].
pub async fn run(app: &mut CommandContext<'_>, command: SsoCommand) -> Result<(), Error> {
    let api = app.api()?;
    let tenant = app.scope().await?.as_ref().map_or_default(ToString::to_string);
    let scope = if tenant.is_empty() { "the whole cluster".to_owned() } else { format!("tenant {tenant}") };
    let (summary, response) = match command {
        SsoCommand::Show => {
            let found = api.read(v1::SsoRequest {}, rpc!(SsoProvidersClient::show)).await?;
            return app.output.one(&SsoProvider::from(found));
        }
        SsoCommand::Mappings => {
            let found = api.read(v1::SsoRequest {}, rpc!(SsoMappingsClient::list)).await?;
            return app.output.list(&List::<SsoMapping>::new(found.revision, found.mappings));
        }
        SsoCommand::Sessions => {
            let found = api.read(v1::SsoRequest {}, rpc!(SsoSessionsClient::list)).await?;
            return app.output.list(&List::<SsoSession>::new(found.revision, found.sessions));
        }
        SsoCommand::Configure(arguments) => {
            let done = api.long_change(arguments.request()?, rpc!(SsoProvidersClient::configure)).await?;
            ("configured single sign-on".to_owned(), done)
        }
        SsoCommand::Remove { yes } => {
            if !yes && is_interactive() {
                prompt_yes(app, "This removes every mapping, and ends every session of single sign-on.")?;
            }
            (
                "removed single sign-on".to_owned(),
                api.change(v1::SsoRequest {}, rpc!(SsoProvidersClient::remove)).await?,
            )
        }
        SsoCommand::Map { group, role } => {
            let summary = format!("mapped group {group} in {scope}");
            let request = v1::SsoMapping { tenant, group, role: role.wire() };
            (summary, api.change(request, rpc!(SsoMappingsClient::create)).await?)
        }
        SsoCommand::Unmap { group } => {
            let summary = format!("unmapped group {group} in {scope}");
            (summary, api.change(v1::SsoGroup { tenant, group }, rpc!(SsoMappingsClient::remove)).await?)
        }
        SsoCommand::SignOut { person } => {
            let summary = format!("ended the sessions of {person} in {scope}");
            (summary, api.change(v1::EndSsoSessionsRequest { person }, rpc!(SsoSessionsClient::end)).await?)
        }
    };
    let text = format!("{summary}; revision {}\n", response.revision);
    changed::show(app, &api, response.into(), WaitArgs::default(), text).await
}

impl ConfigureSsoArgs {
    fn request(self) -> Result<v1::ConfigureSsoRequest, Error> {
        let ca = self.ca.as_deref().map(files::read_certificates).transpose()?.unwrap_or_default();
        Ok(v1::ConfigureSsoRequest {
            issuer: self.issuer,
            client_id: self.client_id,
            client_secret: files::read_text(&self.client_secret_file)?,
            console_url: self.console_url,
            scopes: self.scope,
            groups_claim: self.groups_claim,
            name_claim: self.name_claim,
            ca: pem::encode_certificates(&ca),
        })
    }
}
