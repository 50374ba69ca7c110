//! `revoqctl jwt`: the issuers of the JWTs that clients send as their passwords.

mod change;
mod configure;
mod denials;

use std::path::{Path, PathBuf};

use clap::Subcommand;
use revoq_credentials::login::jwt::UnverifiedJwt;
use revoq_credentials::{JwtIssuerName, Transition};
use revoq_proto::v1;
use revoq_proto::v1::jwts_client::JwtsClient;

use crate::api::{ControlPlaneClient, rpc};
use crate::app::CommandContext;
use crate::commands::configuration::RepeatArgs;
use crate::commands::pages::{self, FetchedPage};
use crate::error::Error;
use crate::files;
use crate::output::{OutputFormat, details, rows};
use crate::view::{JwtCheck, JwtIssuer, List, RevokedJwt, printable};
pub use change::IssuerChangeArgs;
pub use configure::ConfigureIssuerArgs;
pub use denials::{IssuerTransitionArgs, RemoveKeyArgs, RevokeJwtArgs};

/// Accept the JSON Web Tokens (JWTs) of an identity provider as passwords
#[derive(Debug, Subcommand)]
pub enum JwtCommand {
    /// Accept the JWTs of a new issuer
    #[command(
        visible_alias = "create",
        mut_arg("issuer", |argument| argument.required(true)),
        mut_arg("audiences", |argument| argument.required(true))
    )]
    Trust {
        /// The issuer.
        #[command(flatten)]
        arguments: ConfigureIssuerArgs,
        /// Whether the issuer may exist.
        #[command(flatten)]
        repeat: RepeatArgs,
    },
    /// Change the rules or the keys of an issuer, and cut the sessions that depended on the old ones
    Set(ConfigureIssuerArgs),
    /// List the issuers
    List,
    /// Show an issuer with its keys
    Show {
        /// The name of the issuer
        name: JwtIssuerName,
    },
    /// Explain whether a JWT is accepted
    #[command(visible_alias = "explain")]
    Check {
        /// A file with the JWT; - is standard input
        file: PathBuf,
    },
    /// Fetch an issuer's JWKS now
    Refresh(IssuerChangeArgs),
    /// Cut the sessions of an issuer, and reject its JWTs until it is reactivated
    Suspend(IssuerTransitionArgs),
    /// Accept the JWTs of a suspended issuer again
    Reactivate(IssuerTransitionArgs),
    /// Delete an issuer, and end its sessions
    Delete(IssuerTransitionArgs),
    /// Remove a signing key permanently, even if the JWKS still lists it, and cut its sessions
    RemoveKey(RemoveKeyArgs),
    /// Revoke one JWT permanently, and end its sessions
    Revoke(RevokeJwtArgs),
    /// List the revoked JWTs of an issuer
    Revoked {
        /// The name of the issuer
        name: JwtIssuerName,
    },
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`], [`Error::File`], [`Error::NotFound`], [`Error::Declined`], [`Error::Unconfirmed`],
/// [`Error::FenceUnavailable`].
pub async fn run(app: &mut CommandContext<'_>, command: JwtCommand) -> Result<(), Error> {
    let tenant = app.tenant().await?.to_string();
    match command {
        JwtCommand::Trust { arguments, repeat } => {
            configure::run(app, tenant, arguments, Some(repeat)).await?;
            super::prerequisites::warn(app, "JWT").await;
            Ok(())
        }
        JwtCommand::Set(arguments) => configure::run(app, tenant, arguments, None).await,
        JwtCommand::List => show(app, tenant, None).await,
        JwtCommand::Show { name } => show(app, tenant, Some(name.to_string())).await,
        JwtCommand::Check { file } => {
            let request = v1::CheckJwtRequest { tenant, jwt: read_jwt(&file)? };
            let response = app.api()?.read(request, rpc!(JwtsClient::check)).await?;
            app.output.one(&JwtCheck::from(response))
        }
        JwtCommand::Refresh(target) => configure::refresh(app, tenant, &target).await,
        JwtCommand::Suspend(arguments) => {
            denials::transition(app, tenant, arguments, Transition::Suspend).await
        }
        JwtCommand::Reactivate(arguments) => {
            denials::transition(app, tenant, arguments, Transition::Reactivate).await
        }
        JwtCommand::Delete(arguments) => {
            denials::transition(app, tenant, arguments, Transition::Delete).await
        }
        JwtCommand::RemoveKey(arguments) => denials::remove_key(app, tenant, arguments).await,
        JwtCommand::Revoke(arguments) => denials::revoke(app, tenant, arguments).await,
        JwtCommand::Revoked { name } => list_revoked(app, &tenant, &name).await,
    }
}

async fn issuers(api: &ControlPlaneClient, tenant: String) -> Result<List<JwtIssuer>, Error> {
    api.check_version().await?;
    let found = api.read(v1::ListJwtIssuersRequest { tenant }, rpc!(JwtsClient::list)).await?;
    Ok(List::new(found.revision, found.issuers))
}

async fn show(app: &mut CommandContext<'_>, tenant: String, name: Option<String>) -> Result<(), Error> {
    let list = issuers(&app.api()?, tenant).await?;
    if let Some(value) = name {
        let found = list.items.iter().find(|issuer| issuer.name == value);
        let remedy = "`revoqctl jwt list` shows all issuers";
        let issuer = found.ok_or(Error::NotFound { what: "JWT issuer", value, remedy })?;
        return app
            .output
            .document_or_text(issuer, || format!("{}\n{}", details(issuer), rows(&issuer.keys)));
    }
    app.output.list(&list)?;
    if app.output.format() == OutputFormat::Table {
        let error =
            |issuer: &JwtIssuer| Some(format!("{}: {}", issuer.name, printable(issuer.error.as_ref()?)));
        app.warn(&list.items.iter().filter_map(error).collect::<Vec<_>>());
    }
    Ok(())
}

async fn list_revoked(app: &mut CommandContext<'_>, tenant: &str, name: &JwtIssuerName) -> Result<(), Error> {
    let api = app.api()?;
    let fetch = async |page_size, page_token| {
        let request = v1::ListRevokedJwtsRequest {
            tenant: tenant.to_owned(),
            name: name.to_string(),
            page_size,
            page_token,
        };
        let page = api.read(request, rpc!(JwtsClient::list_revoked)).await?;
        let items = page.revoked.into_iter().map(RevokedJwt::from).collect();
        Ok(FetchedPage { items, next_page_token: page.next_page_token, revision: page.revision })
    };
    app.output.list(&pages::collect("revoked JWTs", None, fetch).await?)
}

fn read_jwt(path: &Path) -> Result<String, Error> {
    // The error for a missing file would print the JWT.
    if UnverifiedJwt::parse(path.as_os_str().as_encoded_bytes()).is_ok() {
        return Err(Error::Usage("give the JWT in a file, or on standard input with -".to_owned()));
    }
    files::read_text(path)
}
