//! `jwt trust`, `jwt set` and `jwt refresh`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use revoq_credentials::pem;
use revoq_proto::v1;
use revoq_proto::v1::declaration::Object;
use revoq_proto::v1::jwts_client::JwtsClient;

use super::change::IssuerChangeArgs;
use crate::api::rpc;
use crate::app::CommandContext;
use crate::commands::authorization::AuthorizationArgs;
use crate::commands::configuration::RepeatArgs;
use crate::error::Error;
use crate::{files, parse};

/// The arguments of `jwt trust` and `jwt set`.
#[derive(Debug, Args)]
pub struct ConfigureIssuerArgs {
    /// The exact value of the `iss` claim; for JWT-SVIDs without one, `spiffe://TRUST_DOMAIN`
    #[arg(long, value_name = "ISS")]
    issuer: Option<String>,
    /// A value that the audience claim must contain; repeat it to accept any of several
    #[arg(long = "audience", value_name = "AUD")]
    audiences: Vec<String>,
    /// The claim that names the audience, such as `client_id` for Amazon Cognito [default for a new issuer: aud]
    #[arg(long, value_name = "CLAIM")]
    audience_claim: Option<String>,
    /// The accepted signature algorithms, such as RS256,ES256 [default for a new issuer: those of its keys]
    #[arg(long, alias = "algorithm", value_name = "NAMES", value_delimiter = ',')]
    algorithms: Vec<String>,
    /// The claim that names the device, or a JSON Pointer to it [default for a new issuer: sub]
    #[arg(long, value_name = "CLAIM")]
    device_claim: Option<String>,
    /// The form of the device claim: string, integer or `spiffe://TRUST_DOMAIN[/PATH]` [default for a new issuer: string]
    #[arg(long, value_name = "FORMAT")]
    device_format: Option<String>,
    /// Create a device when its first valid JWT arrives
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    create_devices: Option<bool>,
    /// Fetch the keys from this URL. The setting `outbound_allow` must allow its address
    #[arg(long, value_name = "URL", conflicts_with_all = ["keys", "secrets"], value_parser = NonEmptyStringValueParser::new())]
    jwks_url: Option<String>,
    /// The time between fetches [default for a new issuer: 5m]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    interval: Option<Duration>,
    /// CA certificates to trust for the URL, besides those of the system; '' removes them
    #[arg(long, value_name = "FILE")]
    jwks_ca: Option<String>,
    #[command(flatten)]
    authorization: AuthorizationArgs,
    /// A JWKS, a JWK, a public key or a certificate. Repeatable; replaces all keys and the URL
    #[arg(long = "key", value_name = "FILE")]
    keys: Vec<PathBuf>,
    /// An HMAC secret: one line of at least 32 bytes. Repeatable; replaces all keys and the URL
    #[arg(long = "secret-file", value_name = "FILE")]
    secrets: Vec<PathBuf>,
    #[command(flatten)]
    target: IssuerChangeArgs,
}

pub(super) async fn run(
    app: &mut CommandContext<'_>,
    tenant: String,
    arguments: ConfigureIssuerArgs,
    creation: Option<RepeatArgs>,
) -> Result<(), Error> {
    let is_new = creation.is_some();
    let request = v1::ConfigureJwtIssuerRequest {
        tenant,
        name: arguments.target.name.to_string(),
        issuer: arguments.issuer,
        audiences: arguments.audiences,
        algorithms: arguments.algorithms,
        device_claim: arguments.device_claim,
        create_devices: arguments.create_devices,
        jwks_url: arguments.jwks_url,
        interval_ms: arguments.interval.map(|interval| interval.as_millis().try_into().unwrap_or(u64::MAX)),
        jwks_ca: arguments.jwks_ca.as_deref().map(read_ca).transpose()?,
        keys: arguments
            .keys
            .iter()
            .map(|path| files::read(path).map(Into::into))
            .collect::<Result<_, _>>()?,
        secrets: arguments
            .secrets
            .iter()
            .map(|path| read_secret(path).map(Into::into))
            .collect::<Result<_, _>>()?,
        create_only: is_new,
        dry_run: false,
        audience_claim: arguments.audience_claim,
        device_format: arguments.device_format,
        authorization: arguments.authorization.read()?,
    };
    let v1::ConfigureJwtIssuerRequest { audience_claim, device_format, authorization, .. } = request.clone();
    let declared = Object::JwtIssuer(v1::SetJwtIssuerRequest {
        issuer: Some(request.clone()),
        audience_claim,
        device_format,
        authorization,
    });
    if creation.unwrap_or_default().is_done(app, &request.tenant, &request.name, declared).await? {
        return Ok(());
    }
    let api = app.api()?;
    if request.audience_claim.is_some() || request.device_format.is_some() || request.authorization.is_some()
    {
        api.check_version().await?;
    }
    let send = async |dry_run| {
        api.long_change(
            v1::ConfigureJwtIssuerRequest { dry_run, ..request.clone() },
            rpc!(JwtsClient::configure),
        )
        .await
    };
    arguments.target.run(app, if is_new { "trust" } else { "change" }, false, send).await
}

pub(super) async fn refresh(
    app: &mut CommandContext<'_>,
    tenant: String,
    target: &IssuerChangeArgs,
) -> Result<(), Error> {
    let api = app.api()?;
    let send = async |dry_run| {
        let request =
            v1::RefreshJwtIssuerRequest { tenant: tenant.clone(), name: target.name.to_string(), dry_run };
        api.long_change(request, rpc!(JwtsClient::refresh)).await
    };
    target.run(app, "refresh", false, send).await
}

fn read_ca(path: &str) -> Result<String, Error> {
    if path.is_empty() {
        return Ok(String::new());
    }
    Ok(pem::encode_certificates(&files::read_certificates(Path::new(path))?))
}

fn read_secret(path: &Path) -> Result<String, Error> {
    let text = files::read_text(path)?;
    let secret = text.trim_matches('\n');
    if secret.contains('\n') || secret.trim() != secret {
        return Err(Error::Usage(format!(
            "{}: a secret is one line without spaces around it; give a key file or a JWK with --key",
            path.display()
        )));
    }
    Ok(secret.to_owned())
}
