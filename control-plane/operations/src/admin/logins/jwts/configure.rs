//! Sets the rules and the keys of an issuer.

use std::ops::RangeInclusive;

use revoq_api::AdminAction;
use revoq_credentials::limits::JWT_KEYS_MAX;
use revoq_credentials::login::jwt::{JwtAlgorithm, JwtIssuer, JwtIssuerConfig, JwtKey, JwtVariant};
use revoq_credentials::{Refusal, TenantName, pem, x509};
use revoq_integrations::outbound::Authorization;
use revoq_pki::jwks::{self, KeyError, KeySet};
use revoq_pki::{Keyring, Seal as _};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_state::logins::JwtStep;
use revoq_state::origin;

use crate::admin::authorities::crls::{url, within};
use crate::admin::cluster::warnings::first_few;
use crate::admin::{AdminOperations, DAY_MS};

const INTERVAL_MS: RangeInclusive<u64> = 1_000..=DAY_MS;
const PLAIN_HTTP: &str =
    "the JWKS URL uses http, so anyone who can alter its traffic can sign JWTs; use https";

impl AdminOperations {
    pub(crate) async fn configure_jwt_issuer(
        &self,
        request: v1::ConfigureJwtIssuerRequest,
    ) -> Result<v1::JwtChangeResponse, Error> {
        let target = self.jwt_target(AdminAction::ConfigureJwtIssuer, &request.tenant, &request.name).await?;
        let is_new = request.create_only || (target.stored.is_none() && request.issuer.is_some());
        let stored = if is_new { None } else { Some(target.issuer()?) };
        let mut config = stored.map_or_else(default_config, |issuer| issuer.config.clone());
        set_rules(&mut config, &request)?;
        set_variant(&mut config, &request)?;
        set_key_source(&mut config, &request)?;
        let exposure = self.set_authorization(&mut config, stored, request.authorization.as_deref())?;
        let (keys, mut warnings) =
            match Box::pin(self.new_jwt_keys(&target.tenant, &request, &config, stored)).await? {
                Some(KeySet { keys, skipped }) => (Some(keys), skipped),
                None => (None, Vec::new()),
            };
        if keys.is_some() || !request.algorithms.is_empty() {
            let in_force = keys.as_ref().or(stored.map(|issuer| &issuer.keys));
            match_algorithms(
                &mut config,
                in_force.map_or(&[], Vec::as_slice),
                &warnings,
                &self.key_encryption_key,
            )?;
        }
        if request.jwks_url.is_some() && config.jwks_url.as_ref().is_some_and(|url| url.starts_with("http:"))
        {
            warnings.push(PLAIN_HTTP.to_owned());
        }
        let mut response = match step(stored, config, keys) {
            Some(step) => self.change_jwt_issuer(&target, step, request.dry_run).await?,
            None => self.unchanged_jwt_issuer(&target, request.dry_run).await?,
        };
        response.warnings.extend(warnings.into_iter().chain(exposure));
        Ok(response)
    }

    pub(crate) async fn refresh_jwt_issuer(
        &self,
        request: v1::RefreshJwtIssuerRequest,
    ) -> Result<v1::JwtChangeResponse, Error> {
        let target = self.jwt_target(AdminAction::RefreshJwtIssuer, &request.tenant, &request.name).await?;
        if !request.dry_run {
            self.count_changes(target.permit, 1).await?;
        }
        let _admitted = self.jwks.admit_request(&target.tenant).await;
        if !request.dry_run {
            return self.jwks.refresh(&self.caller().to_string(), &target.tenant, &target.name).await;
        }
        let KeySet { keys, skipped } = self.jwks.fetch(&target.issuer()?.config).await?;
        let mut response =
            self.change_jwt_issuer(&target, JwtStep::Fetched { keys, expected: None }, true).await?;
        response.warnings.extend(skipped);
        Ok(response)
    }

    /// Must precede the fetch, which would send a stored header to the new URL. Returns a warning.
    pub(crate) fn set_authorization(
        &self,
        config: &mut JwtIssuerConfig,
        stored: Option<&JwtIssuer>,
        header: Option<&str>,
    ) -> Result<Option<String>, Error> {
        match (header, &config.jwks_url) {
            (Some(""), _) | (None, None) => config.sealed_authorization = None,
            (Some(_), None) => {
                return Err(Error::invalid("jwks_url", "", "an Authorization header needs a JWKS URL"));
            }
            (Some(header), Some(url)) => {
                config.sealed_authorization =
                    Some(Authorization::seal(self.key_encryption_key.as_ref(), header)?.into());
                return Ok(Authorization::plaintext_warning(url));
            }
            (None, Some(url)) if config.sealed_authorization.is_some() => {
                let old = stored.and_then(|issuer| issuer.config.jwks_url.as_deref());
                origin::check_same(old.unwrap_or_default(), url)?;
            }
            (None, Some(_)) => {}
        }
        Ok(None)
    }

    /// Returns the keys that replace the stored ones. Rules can be changed while the provider is unreachable.
    pub(crate) async fn new_jwt_keys(
        &self,
        tenant: &TenantName,
        request: &v1::ConfigureJwtIssuerRequest,
        config: &JwtIssuerConfig,
        stored: Option<&JwtIssuer>,
    ) -> Result<Option<KeySet>, Error> {
        if has_static_keys(request) {
            let request = request.clone();
            let keyring = self.key_encryption_key.clone();
            let is_spiffe = config.is_spiffe();
            return run_blocking(move || parse_keys(&request, &keyring, is_spiffe).map(Some)).await;
        }
        let old = stored.map(|issuer| (&issuer.config.jwks_url, &issuer.config.ca_certificates));
        let selects_other_keys = config.jwks_url.is_some()
            && stored.is_some_and(|issuer| issuer.config.is_spiffe() != config.is_spiffe());
        // A header can be removed even if the provider needs it.
        let has_new_header = config.sealed_authorization.is_some()
            && stored.is_some_and(|issuer| issuer.config.sealed_authorization != config.sealed_authorization);
        if old == Some((&config.jwks_url, &config.ca_certificates)) && !selects_other_keys && !has_new_header
        {
            return Ok(None);
        }
        if config.jwks_url.is_none() {
            return Err(Error::invalid("jwks_url", "", "give a JWKS URL, a key or a secret"));
        }
        let _admitted = self.jwks.admit_request(tenant).await;
        self.jwks.fetch(config).await.map(Some)
    }
}

fn parse_keys(
    request: &v1::ConfigureJwtIssuerRequest,
    keyring: &Keyring,
    is_spiffe: bool,
) -> Result<KeySet, Error> {
    let invalid = |field, number: u32| {
        move |error: KeyError| Error::invalid(field, format!("number {number}"), error.to_string())
    };
    let mut all = KeySet::default();
    for (number, file) in (1..).zip(&request.keys) {
        let set = jwks::parse_file(file, keyring, is_spiffe).map_err(invalid("key", number))?;
        all.keys.extend(set.keys);
        all.skipped.extend(set.skipped);
    }
    for (number, secret) in (1..).zip(&request.secrets) {
        all.keys.push(jwks::seal_secret(secret, keyring).map_err(invalid("secret", number))?);
    }
    // One surplus key is enough for the state machine to refuse them.
    all.keys.truncate(JWT_KEYS_MAX + 1);
    Ok(all)
}

/// Returns `None` if there is nothing to change.
pub(crate) fn step(
    stored: Option<&JwtIssuer>,
    config: JwtIssuerConfig,
    keys: Option<Vec<JwtKey>>,
) -> Option<JwtStep> {
    let Some(issuer) = stored else {
        return Some(JwtStep::Create { config, keys: keys.unwrap_or_default() });
    };
    let has_keys = keys.as_ref().is_none_or(|keys| keys.len() == issuer.keys.len() && issuer.has_keys(keys));
    (!has_keys || issuer.config != config).then_some(JwtStep::Update {
        config,
        keys,
        expected: Some(issuer.revision),
    })
}

pub(crate) fn default_config() -> JwtIssuerConfig {
    JwtIssuerConfig {
        issuer: String::new(),
        audiences: Vec::new(),
        algorithms: Vec::new(),
        device_claim: "sub".to_owned(),
        create_devices: false,
        jwks_url: None,
        refresh_ms: None,
        ca_certificates: None,
        variant: None,
        sealed_authorization: None,
    }
}

fn has_static_keys(request: &v1::ConfigureJwtIssuerRequest) -> bool {
    !request.keys.is_empty() || !request.secrets.is_empty()
}

pub(crate) fn set_rules(
    config: &mut JwtIssuerConfig,
    request: &v1::ConfigureJwtIssuerRequest,
) -> Result<(), Error> {
    if let Some(issuer) = &request.issuer {
        config.issuer = issuer.trim().to_owned();
    }
    if !request.audiences.is_empty() {
        config.audiences = request.audiences.iter().map(|audience| audience.trim().to_owned()).collect();
    }
    if !request.algorithms.is_empty() {
        config.algorithms =
            request.algorithms.iter().map(|name| name.trim().parse()).collect::<Result<_, _>>()?;
        config.algorithms.sort();
        config.algorithms.dedup();
    }
    if let Some(claim) = &request.device_claim {
        config.device_claim = claim.trim().to_owned();
    }
    config.create_devices = request.create_devices.unwrap_or(config.create_devices);
    Ok(())
}

pub(crate) fn set_variant(
    config: &mut JwtIssuerConfig,
    request: &v1::ConfigureJwtIssuerRequest,
) -> Result<(), Error> {
    let mut variant = config.variant.take().unwrap_or_default();
    if let Some(claim) = &request.audience_claim {
        claim.trim().clone_into(&mut variant.audience_claim);
    }
    if let Some(format) = &request.device_format {
        variant.device_format = format.trim().parse()?;
    }
    config.variant = (variant != JwtVariant::default()).then_some(variant);
    Ok(())
}

pub(crate) fn set_key_source(
    config: &mut JwtIssuerConfig,
    request: &v1::ConfigureJwtIssuerRequest,
) -> Result<(), Error> {
    if has_static_keys(request) {
        config.jwks_url = None;
        config.refresh_ms = None;
        config.ca_certificates = None;
    }
    if let Some(text) = &request.jwks_url {
        config.jwks_url = url("jwks_url", text)?;
    }
    if let Some(ms) = request.interval_ms {
        config.refresh_ms = Some(within("interval", ms, INTERVAL_MS)?);
    }
    if let Some(text) = &request.jwks_ca {
        config.ca_certificates = (!text.is_empty()).then(|| ca_certificates("jwks_ca", text)).transpose()?;
    }
    match &config.jwks_url {
        Some(url) if has_static_keys(request) => {
            Err(Error::invalid("jwks_url", url, "give either a URL or keys"))
        }
        None if config.refresh_ms.is_some() || config.ca_certificates.is_some() => {
            Err(Error::invalid("jwks_url", "", "an interval or a CA needs a JWKS URL"))
        }
        _ => Ok(()),
    }
}

/// Keeps only the certificates, because the text is audited.
pub(crate) fn ca_certificates(field: &'static str, text: &str) -> Result<String, Error> {
    let certificates = pem::decode_all(field, pem::CERTIFICATE, text);
    let certificates = certificates.map_err(|error| Error::invalid(field, "PEM", error.to_string()))?;
    for der in &certificates {
        x509::parse(der).map_err(Refusal::from)?;
    }
    Ok(pem::encode_certificates(&certificates))
}

/// Defaults to the algorithms of the keys, and refuses a combination that would reject every JWT.
pub(crate) fn match_algorithms(
    config: &mut JwtIssuerConfig,
    keys: &[JwtKey],
    skipped: &[String],
    keyring: &Keyring,
) -> Result<(), Error> {
    let open = |sealed: &[u8]| keyring.open(sealed).ok().map(|secret| secret.to_vec());
    let suits = |key: &JwtKey, algorithm| key.supports(algorithm) && !key.is_too_short(algorithm, &open);
    let supported =
        JwtAlgorithm::ALL.into_iter().filter(|algorithm| keys.iter().any(|key| suits(key, *algorithm)));
    if config.algorithms.is_empty() {
        config.algorithms = supported.clone().collect();
    }
    if supported.clone().any(|algorithm| config.algorithms.contains(&algorithm)) {
        return Ok(());
    }
    let problem = match supported.map(|algorithm| algorithm.to_string()).collect::<Vec<_>>().join(", ") {
        names if names.is_empty() => "there is no signing key".to_owned(),
        names => format!("no key supports the issuer's algorithms: set them to any of {names}"),
    };
    let causes = first_few(skipped.iter().cloned(), "keys were skipped");
    Err(Error::Precondition(causes.iter().fold(problem, |text, cause| text + "; " + cause)))
}
