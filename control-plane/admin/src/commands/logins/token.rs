//! `revoqctl token`: tokens, for devices that have neither a certificate nor a username.
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use revoq_credentials::{DeviceName, Millis, Selector, TokenId, TokenText, Transition};
use revoq_proto::v1;
use revoq_proto::v1::tokens_client::TokensClient;

use super::prerequisites;
use crate::api::rpc;
use crate::app::CommandContext;
use crate::commands::arguments::LimitArg;
use crate::commands::certificates::CredentialStateArg;
use crate::commands::pages::{self, FetchedPage};
use crate::commands::revocation::transition::{self, NamedTransitionArgs, RevocationArgs, TransitionArgs};
use crate::error::Error;
use crate::view::{List, Token, TokenCreated};
use crate::{files, parse};

/// Wrong tokens are not throttled, so importing a shorter one causes a warning.
const UNGUESSABLE_LENGTH: usize = 16;

/// Manage device tokens, which devices send as the username in CONNECT
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a token for a device; it is shown only once
    Create(CreateTokenArgs),
    /// List tokens
    List(ListTokensArgs),
    /// Show a token's details; the token itself is never stored
    Show(TokenIdArgs),
    /// Reject a token until it is reactivated, and cut its sessions
    Suspend(NamedTransitionArgs<TokenTargetArgs, TransitionArgs>),
    /// Undo a suspension
    Reactivate(NamedTransitionArgs<TokenTargetArgs, TransitionArgs>),
    /// Permanently reject a token, and cut its sessions
    Revoke(NamedTransitionArgs<TokenTargetArgs, RevocationArgs>),
    /// Delete a token, and cut its sessions
    Delete(NamedTransitionArgs<TokenTargetArgs, TransitionArgs>),
}

/// The argument that identifies a token.
#[derive(Debug, Args)]
pub struct TokenIdArgs {
    /// The token's id, as shown by `token list`
    pub id: TokenId,
}

/// The arguments that select one token, or those of a device.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct TokenTargetArgs {
    /// The token's id, as shown by `token list`
    pub id: Option<TokenId>,
    /// All tokens of this device; its certificates and passwords are not affected
    #[arg(long, value_name = "NAME")]
    pub device: Option<DeviceName>,
}

/// The arguments of `token create`.
#[derive(Debug, Args)]
pub struct CreateTokenArgs {
    /// The device that the token authenticates; created if it does not exist
    pub device: DeviceName,
    /// When the token expires: a time, or a duration from now such as 90d [default: never]
    #[arg(long, value_name = "TIME", value_parser = until)]
    pub until: Option<Millis>,
    /// Import the device's existing token from this file, or - for standard input
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
}

/// The arguments of `token list`.
#[derive(Debug, Args)]
pub struct ListTokensArgs {
    /// List only this device's tokens
    #[arg(long)]
    pub device: Option<DeviceName>,
    /// List only tokens in this state, regardless of the state of their device or tenant
    #[arg(long, value_enum)]
    pub state: Option<CredentialStateArg>,
    /// The maximum number of results.
    #[command(flatten)]
    pub limit: LimitArg,
}

fn until(text: &str) -> Result<Millis, String> {
    parse::future_time(text, parse::clock())
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`], [`Error::File`], [`Error::Value`], and those of [`transition::run`].
pub async fn run(app: &mut CommandContext<'_>, command: TokenCommand) -> Result<(), Error> {
    match command {
        TokenCommand::Create(arguments) => create(app, &arguments).await,
        TokenCommand::List(arguments) => list(app, &arguments).await,
        TokenCommand::Show(TokenIdArgs { id }) => {
            let request = v1::ShowTokenRequest { id: id.to_string() };
            let answer = app.api()?.read(request, rpc!(TokensClient::show)).await?;
            app.output.one(&Token::from(answer))
        }
        TokenCommand::Suspend(of) => change(app, &of.name, Transition::Suspend, &of.how).await,
        TokenCommand::Reactivate(of) => change(app, &of.name, Transition::Reactivate, &of.how).await,
        TokenCommand::Revoke(of) => {
            change(app, &of.name, Transition::Revoke(of.how.reason), &of.how.how).await
        }
        TokenCommand::Delete(of) => change(app, &of.name, Transition::Delete, &of.how).await,
    }
}

async fn create(app: &mut CommandContext<'_>, arguments: &CreateTokenArgs) -> Result<(), Error> {
    let given = arguments.token_file.as_deref().map(read).transpose()?;
    let request = v1::CreateTokenRequest {
        tenant: app.tenant().await?.to_string(),
        device: arguments.device.to_string(),
        not_after_ms: arguments.until.unwrap_or_default().0,
        text: given.as_ref().map_or_default(|given| given.as_str().to_owned()),
    };
    let answer = app.api()?.change(request, rpc!(TokensClient::create)).await?;
    let created = TokenCreated::new(answer).ok_or(Error::IncompleteResponse("the token"))?;
    if given.is_some_and(|given| given.as_str().len() < UNGUESSABLE_LENGTH) {
        app.warn(&[format!(
            "a token with fewer than {UNGUESSABLE_LENGTH} characters may be guessed; use a generated token, or \
             set connect_rate_per_address_max on the broker nodes"
        )]);
    }
    if created.text.is_some() {
        app.note(&format!(
            "Token {} of device {}; it is not shown again:",
            created.token.id, arguments.device
        ));
    }
    app.output.document_or_text(&created, || match &created.text {
        Some(text) => format!("{text}\n"),
        None => format!("token {} of device {} is imported\n", created.token.id, arguments.device),
    })?;
    prerequisites::warn(app, "token").await;
    Ok(())
}

/// Reads a token from a file. Surrounding whitespace is trimmed, because tokens contain none.
fn read(file: &Path) -> Result<TokenText, Error> {
    let text = files::read_text(file)?;
    text.trim()
        .parse()
        .map_err(|error: revoq_credentials::NameError| Error::value("--token-file", &error.value, error.rule))
}

async fn list(app: &mut CommandContext<'_>, arguments: &ListTokensArgs) -> Result<(), Error> {
    let api = app.api()?;
    let state = arguments.state.map_or(v1::State::Unspecified, v1::State::from);
    let request = v1::ListTokensRequest {
        tenant: app.tenant().await?.to_string(),
        device: arguments.device.as_ref().map_or_default(ToString::to_string),
        state: state.into(),
        ..Default::default()
    };
    let fetch = async |page_size, page_token| {
        let request = v1::ListTokensRequest { page_size, page_token, ..request.clone() };
        let answer = api.read(request, rpc!(TokensClient::list)).await?;
        let items = answer.tokens.into_iter().map(Token::from).collect();
        Ok(FetchedPage { items, next_page_token: answer.next_page_token, revision: answer.revision })
    };
    let list: List<Token> = pages::collect("tokens", arguments.limit.limit, fetch).await?;
    app.note_last_used(list.items.iter().map(|token| token.last_used));
    app.output.list(&list)
}

async fn change(
    app: &mut CommandContext<'_>,
    target: &TokenTargetArgs,
    transition: Transition,
    options: &TransitionArgs,
) -> Result<(), Error> {
    let selector = match (target.id, target.device.clone()) {
        (Some(id), _) => Selector::Token(id),
        (None, name) => Selector::DeviceTokens {
            tenant: app.tenant().await?,
            name: name.expect("clap requires an id or a device"),
        },
    };
    transition::run(app, selector, transition, options).await
}
