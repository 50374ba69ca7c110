//! JWT issuers.

use std::collections::BTreeSet;

use revoq_credentials::login::jwt::{
    JwtAlgorithm, JwtIssuer, JwtIssuerConfig, JwtKey, JwtKeyMaterial, JwtVariant,
};
use revoq_credentials::{Fingerprint, JwtIssuerName, State, TenantName, Transition};
use revoq_integrations::outbound::parse_url;
use revoq_pki::jwks::{KeySet, to_jwk};
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_proto::v1::declaration::Object;
use revoq_replica::Error;
use revoq_replica::jwks::interval_ms;
use revoq_rows::ReadError;
use revoq_state::logins::JwtStep;
use revoq_state::query;

use super::export::TenantExport;
use super::logins::REMOVAL_COMMENT;
use super::rehearsal::{Compared, Difference, Obstacle, Rehearsal, Target, check_not_denied, denial};
use crate::admin::AdminOperations;
use crate::admin::logins::jwts::configure::{
    default_config, match_algorithms, set_key_source, set_rules, set_variant, step,
};

pub(super) fn export(export: &mut TenantExport<'_>) -> Result<(), ReadError> {
    for issuer in query::jwt::issuers(export.reader, export.tenant)? {
        let has_keys = issuer.config.jwks_url.is_some() || !issuer.keys.is_empty();
        let without_keys = (!has_keys).then(|| "all its keys were removed".to_owned());
        export.add(
            issuer.name.as_str(),
            describe(&issuer),
            denial("the issuer", issuer.status.state).or(without_keys),
        );
    }
    Ok(())
}

impl AdminOperations {
    pub(super) async fn compare_jwt_issuer<'a>(
        &'a self,
        rehearsal: &mut Rehearsal,
        target: &Target<'a>,
        declared: v1::SetJwtIssuerRequest,
    ) -> Compared<'a> {
        let tenant = &target.tenant;
        let name: JwtIssuerName = parse("name", &target.name)?;
        let stored = query::jwt::issuer(rehearsal, tenant, &name)?;
        let stored = stored.as_ref();
        let before = stored.map(describe);
        let denial = stored.and_then(|it| denial("the issuer", it.status.state));
        if target.remove {
            if stored.is_none() {
                return Ok(None);
            }
            check_not_denied(denial)?;
            let step =
                JwtStep::Transition { transition: Transition::Delete, comment: REMOVAL_COMMENT.to_owned() };
            return Ok(Some(Difference::new(before, None, rehearsal.propose(vec![step.on(tenant, &name)])?)));
        }
        rehearsal.warnings.extend(denial.iter().map(|denial| format!("{denial}, and stays so")));
        let mut request = declared.issuer.unwrap_or_default();
        request.audience_claim = declared.audience_claim.or(request.audience_claim);
        request.device_format = declared.device_format.or(request.device_format);
        request.authorization = declared.authorization.or(request.authorization);
        let mut config = self.declared_jwt_config(rehearsal, stored, &request)?;
        let (keys, is_known) =
            self.declared_jwt_keys(rehearsal, tenant, stored, &request, &mut config).await?;
        // Another issuer could then accept the JWTs with the previous `iss`.
        let escapes = stored
            .is_some_and(|old| old.status.state == State::Revoked || old.config.issuer != config.issuer);
        let Some(step) = step(stored, config, keys) else { return Ok(None) };
        if let Some(denial) = denial.filter(|_| escapes) {
            return Err(Obstacle::Withheld(denial));
        }
        let commit = rehearsal.propose(vec![step.on(tenant, &name)])?;
        let mut new = query::jwt::issuer(rehearsal, tenant, &name)?;
        if let Some(new) =
            new.as_mut().filter(|_| !is_known && stored.is_none() && request.algorithms.is_empty())
        {
            new.config.algorithms.clear();
        }
        let secrets =
            stored.zip(new.as_ref()).map_or_default(|(old, new)| self.changed_jwt_secrets(old, new));
        Ok(Some(Difference { before, after: new.as_ref().map(describe), secrets, commit }))
    }

    fn declared_jwt_config(
        &self,
        rehearsal: &mut Rehearsal,
        stored: Option<&JwtIssuer>,
        request: &v1::ConfigureJwtIssuerRequest,
    ) -> Result<JwtIssuerConfig, Error> {
        let mut config = default_config();
        let old = stored.map(|issuer| &issuer.config);
        if let Some(old) = old {
            config.algorithms.clone_from(&old.algorithms);
            config.sealed_authorization.clone_from(&old.sealed_authorization);
        }
        set_rules(&mut config, request)?;
        set_variant(&mut config, request)?;
        set_key_source(&mut config, request)?;
        if let Some(old) = old.filter(|old| interval_ms(old) == interval_ms(&config)) {
            config.refresh_ms = old.refresh_ms;
        }
        let header = request.authorization.as_deref().or(rehearsal.prune.then_some(""));
        let exposure = self.set_authorization(&mut config, stored, header)?;
        match old.filter(|old| old.jwks_url == config.jwks_url && self.has_same_header(old, &config)) {
            Some(old) => config.sealed_authorization.clone_from(&old.sealed_authorization),
            None => rehearsal.warnings.extend(exposure),
        }
        Ok(config)
    }

    /// Returns the keys that replace the stored ones, and `false` if they cannot be fetched yet.
    async fn declared_jwt_keys(
        &self,
        rehearsal: &mut Rehearsal,
        tenant: &TenantName,
        stored: Option<&JwtIssuer>,
        request: &v1::ConfigureJwtIssuerRequest,
        config: &mut JwtIssuerConfig,
    ) -> Result<(Option<Vec<JwtKey>>, bool), Error> {
        let is_new_url = stored.is_none_or(|old| old.config.jwks_url != config.jwks_url);
        let url = config.jwks_url.as_deref().filter(|_| is_new_url).and_then(|url| parse_url(url).ok());
        if let Some(url) = url
            && !rehearsal.check_host("jwks_url", url.host_str().unwrap_or_default()).await?
        {
            if !rehearsal.dry_run {
                return Err(Error::Precondition("set outbound_allow in an earlier request".to_owned()));
            }
            rehearsal.warnings.push("the JWKS can be fetched only after the earlier changes".to_owned());
            if config.algorithms.is_empty() {
                config.algorithms = JwtAlgorithm::ALL.into_iter().collect();
            }
            return Ok((Some(Vec::new()), false));
        }
        let found = Box::pin(self.new_jwt_keys(tenant, request, config, stored)).await?;
        let (mut keys, skipped) = found.map(|KeySet { keys, skipped }| (keys, skipped)).unzip();
        if let Some((keys, old)) = keys.as_mut().zip(stored) {
            for removed in keys.extract_if(.., |key| old.is_removed(key)) {
                rehearsal
                    .warnings
                    .push(format!("key {} was removed permanently, and stays so", removed.label()));
            }
        }
        let skipped = skipped.unwrap_or_default();
        let in_force = keys.as_ref().or(stored.map(|old| &old.keys));
        let is_changed = stored.is_none_or(|old| {
            old.config.algorithms != config.algorithms
                || keys.as_ref().is_some_and(|keys| !old.has_keys(keys))
        });
        if is_changed {
            match_algorithms(
                config,
                in_force.map_or(&[], Vec::as_slice),
                &skipped,
                &self.key_encryption_key,
            )?;
            rehearsal.warnings.extend(skipped);
        }
        Ok((keys, true))
    }

    fn has_same_header(&self, old: &JwtIssuerConfig, new: &JwtIssuerConfig) -> bool {
        self.is_same_secret(old.sealed_authorization.as_deref(), new.sealed_authorization.as_deref())
    }

    fn changed_jwt_secrets(&self, old: &JwtIssuer, new: &JwtIssuer) -> Vec<&'static str> {
        let secrets = |issuer: &JwtIssuer| -> BTreeSet<Fingerprint> {
            let all = issuer.keys.iter().filter(|key| matches!(key.material, JwtKeyMaterial::Secret { .. }));
            all.map(JwtKey::thumbprint).collect()
        };
        let header = (!self.has_same_header(&old.config, &new.config)).then_some("authorization");
        header.into_iter().chain((secrets(old) != secrets(new)).then_some("secrets")).collect()
    }
}

fn describe(issuer: &JwtIssuer) -> Object {
    let config = &issuer.config;
    let defaults = default_config();
    let variant = config.variant.clone().unwrap_or_default();
    let plain = JwtVariant::default();
    let default_interval = interval_ms(&JwtIssuerConfig { refresh_ms: None, ..config.clone() });
    let mut request = v1::ConfigureJwtIssuerRequest {
        issuer: Some(config.issuer.clone()),
        audiences: config.audiences.clone(),
        algorithms: config.algorithms.iter().map(ToString::to_string).collect(),
        device_claim: Some(config.device_claim.clone()).filter(|claim| *claim != defaults.device_claim),
        create_devices: config.create_devices.then_some(true),
        jwks_url: config.jwks_url.clone(),
        interval_ms: config.refresh_ms.filter(|ms| Some(*ms) != default_interval),
        jwks_ca: config.ca_certificates.clone(),
        ..Default::default()
    };
    for key in issuer.keys.iter().filter(|_| config.jwks_url.is_none()) {
        match to_jwk(key) {
            None if key.id.is_none() && key.algorithm.is_none() => request.secrets.push(Default::default()),
            // A secret with a `kid` or an `alg` was given as a JWK.
            jwk => request.keys.push(jwk.unwrap_or_default().into()),
        }
    }
    Object::JwtIssuer(v1::SetJwtIssuerRequest {
        issuer: Some(request),
        device_format: (variant.device_format != plain.device_format)
            .then(|| variant.device_format.to_string()),
        audience_claim: Some(variant.audience_claim).filter(|claim| *claim != plain.audience_claim),
        authorization: config.sealed_authorization.as_ref().map(|_| String::new()),
    })
}
