//! Denies an issuer, one of its keys, or one JWT.

use std::path::PathBuf;

use clap::Args;
use revoq_credentials::{JwtIssuerName, Transition};
use revoq_proto::convert::values::to_transition;
use revoq_proto::v1;
use revoq_proto::v1::jwts_client::JwtsClient;

use super::change::IssuerChangeArgs;
use super::read_jwt;
use crate::api::rpc;
use crate::app::CommandContext;
use crate::commands::revocation::transition::{RevocationArgs, TransitionArgs};
use crate::error::Error;

/// The arguments of `jwt suspend`, `jwt reactivate` and `jwt delete`.
#[derive(Debug, Args)]
pub struct IssuerTransitionArgs {
    /// The name of the issuer
    name: JwtIssuerName,
    #[command(flatten)]
    how: TransitionArgs,
}

/// The arguments of `jwt remove-key`.
#[derive(Debug, Args)]
pub struct RemoveKeyArgs {
    /// The key's ID or thumbprint, from `jwt show`; the provider may have dropped the key
    #[arg(long, visible_alias = "kid", value_name = "ID", allow_hyphen_values = true)]
    key: String,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    target: IssuerChangeArgs,
}

/// The arguments of `jwt revoke`.
#[derive(Debug, Args)]
pub struct RevokeJwtArgs {
    /// The name of the issuer
    name: JwtIssuerName,
    /// The JWT's `jti` claim
    #[arg(long, required_unless_present = "jwt_file", allow_hyphen_values = true, value_parser = jti)]
    jti: Option<String>,
    /// A file with the whole JWT, which needs no `jti`; - is standard input
    #[arg(long, value_name = "FILE", conflicts_with = "jti")]
    jwt_file: Option<PathBuf>,
    #[command(flatten)]
    revocation: RevocationArgs,
}

pub(super) async fn transition(
    app: &mut CommandContext<'_>,
    tenant: String,
    arguments: IssuerTransitionArgs,
    transition: Transition,
) -> Result<(), Error> {
    let IssuerTransitionArgs { name, how: TransitionArgs { dry_run, wait, comment, yes, expect, .. } } =
        arguments;
    reject_count(expect)?;
    let api = app.api()?;
    let wait = wait.or_for_denial(!dry_run && transition != Transition::Reactivate);
    let target = IssuerChangeArgs { name, dry_run, wait };
    let send = async |dry_run| {
        let request = v1::TransitionJwtIssuerRequest {
            tenant: tenant.clone(),
            name: target.name.to_string(),
            transition: to_transition(transition).0.into(),
            comment: comment.clone(),
            dry_run,
            ..Default::default()
        };
        api.change(request, rpc!(JwtsClient::transition)).await
    };
    target.run(app, &transition.to_string(), transition == Transition::Delete && !yes, send).await
}

pub(super) async fn remove_key(
    app: &mut CommandContext<'_>,
    tenant: String,
    arguments: RemoveKeyArgs,
) -> Result<(), Error> {
    let api = app.api()?;
    let RemoveKeyArgs { key, yes, mut target } = arguments;
    target.wait = target.wait.or_for_denial(!target.dry_run);
    let send = async |dry_run| {
        let tenant = tenant.clone();
        let name = target.name.to_string();
        let key = key.clone();
        api.change(v1::RemoveJwtKeyRequest { tenant, name, key, dry_run }, rpc!(JwtsClient::remove_key)).await
    };
    target.run(app, "remove a key of", !yes, send).await
}

pub(super) async fn revoke(
    app: &mut CommandContext<'_>,
    tenant: String,
    arguments: RevokeJwtArgs,
) -> Result<(), Error> {
    let RevocationArgs { reason, how: TransitionArgs { dry_run, wait, comment, expect, .. } } =
        arguments.revocation;
    reject_count(expect)?;
    let api = app.api()?;
    let target = IssuerChangeArgs { name: arguments.name, dry_run, wait: wait.or_for_denial(!dry_run) };
    let request = v1::RevokeJwtRequest {
        tenant,
        name: target.name.to_string(),
        jti: arguments.jti.unwrap_or_default(),
        jwt: arguments.jwt_file.as_deref().map(read_jwt).transpose()?.unwrap_or_default(),
        reason: v1::RevocationReason::from(reason).into(),
        comment,
        dry_run,
    };
    let send = async |dry_run| {
        api.change(v1::RevokeJwtRequest { dry_run, ..request.clone() }, rpc!(JwtsClient::revoke)).await
    };
    target.run(app, "revoke a token of", false, send).await
}

fn reject_count(expect: Option<u64>) -> Result<(), Error> {
    expect.map_or(Ok(()), |_| Err(Error::Usage("JWTs cannot be counted, so leave out --expect".to_owned())))
}

/// A base64url ID can start with a hyphen. If a script's variable is empty, the next flag must not be revoked.
fn jti(text: &str) -> Result<String, String> {
    let is_flag = ["--wait", "--no-wait", "--archived", "--dry-run", "--yes", "-y"].contains(&text)
        || (text.starts_with("--") && text.trim_end_matches('=').contains('='));
    if is_flag { Err("the value is missing".to_owned()) } else { Ok(text.to_owned()) }
}
