//! Denies an issuer, one of its keys, or one JWT.

use std::collections::BTreeSet;

use revoq_api::{AdminAction, AuthenticatedCaller, shortened};
use revoq_credentials::jwt::{JwtIssuer, JwtKey, JwtStep, UnverifiedJwt};
use revoq_credentials::{Fingerprint, Transition};
use revoq_proto::convert::values;
use revoq_proto::v1;
use revoq_replica::Error;

use crate::admin::transitions::check_comment;
use crate::admin::{AdminOperations, warnings};

impl AdminOperations {
    pub(in crate::admin) async fn transition_jwt_issuer(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::TransitionJwtIssuerRequest,
    ) -> Result<v1::JwtChangeResponse, Error> {
        let v1::TransitionJwtIssuerRequest { tenant, name, transition, reason, comment, dry_run } = request;
        let target = self.jwt_target(caller, AdminAction::TransitionJwtIssuer, &tenant, &name).await?;
        check_comment(&comment)?;
        let step = JwtStep::Transition { transition: values::transition(transition, reason)?, comment };
        self.change_jwt_issuer(&target, step, dry_run).await
    }

    pub(in crate::admin) async fn remove_jwt_key(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::RemoveJwtKeyRequest,
    ) -> Result<v1::JwtChangeResponse, Error> {
        let target =
            self.jwt_target(caller, AdminAction::RemoveJwtKey, &request.tenant, &request.name).await?;
        let issuer = target.issuer()?;
        let thumbprint = find_key(issuer, &request.key)?;
        let mut response =
            self.change_jwt_issuer(&target, JwtStep::RemoveKey { thumbprint }, request.dry_run).await?;
        if issuer.keys.iter().all(|key| key.thumbprint() == thumbprint) {
            response.warnings.push(
                "the issuer has no other key, so all its JWTs are rejected until it gets one".to_owned(),
            );
        }
        Ok(response)
    }

    pub(in crate::admin) async fn revoke_jwt(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::RevokeJwtRequest,
    ) -> Result<v1::JwtChangeResponse, Error> {
        let v1::RevokeJwtRequest { tenant, name, jti, jwt, reason, comment, dry_run } = request;
        let target = self.jwt_target(caller, AdminAction::RevokeJwt, &tenant, &name).await?;
        check_comment(&comment)?;
        let (id, reason) =
            (jwt_id(target.issuer()?, jti, &jwt)?, values::revocation_reason("reason", reason)?);
        let mut response =
            self.change_jwt_issuer(&target, JwtStep::RevokeId { id, reason, comment }, dry_run).await?;
        response.warnings.extend(warnings::of_transition(Transition::Revoke(reason)));
        Ok(response)
    }
}

/// Thumbprints come first, because the provider chooses the IDs.
fn find_key(issuer: &JwtIssuer, text: &str) -> Result<Fingerprint, Error> {
    let mut known = issuer.keys.iter().map(JwtKey::thumbprint).chain(issuer.removed_keys.iter().copied());
    if let Some(thumbprint) =
        known.find(|known| text.parse::<Fingerprint>().is_ok_and(|given| given == *known))
    {
        return Ok(thumbprint);
    }
    let named = issuer.keys.iter().filter(|key| key.id.as_deref() == Some(text));
    let named: BTreeSet<_> = named.map(JwtKey::thumbprint).collect();
    if named.len() > 1 {
        return Err(Error::invalid("key", text, "several keys have this ID; give a thumbprint"));
    }
    named.first().copied().ok_or_else(|| Error::NotFound { what: "signing key", value: shortened(text) })
}

/// Any ID can be revoked, so this rejects the mistakes that would revoke nothing. Errors omit the JWT.
fn jwt_id(issuer: &JwtIssuer, jti: String, jwt: &str) -> Result<String, Error> {
    let invalid = |field, remedy: &str| Error::invalid(field, "(not shown)", remedy);
    if jti.is_empty() == jwt.is_empty() {
        return Err(invalid("jti", "give either a jti or a JWT"));
    }
    if UnverifiedJwt::parse(jti.as_bytes()).is_ok() {
        return Err(invalid("jti", "this is a whole JWT; give it with --jwt-file, or in the field `jwt`"));
    }
    if jti.trim() != jti {
        return Err(invalid("jti", "remove the whitespace around it, or give the whole JWT"));
    }
    if jwt.is_empty() {
        return Ok(jti);
    }
    let token = UnverifiedJwt::parse(jwt.as_bytes()).map_err(|error| invalid("jwt", &error.to_string()))?;
    if token.issuer() != Some(issuer.config.issuer.as_str()) {
        return Err(invalid("jwt", &format!("its `iss` is not {}", issuer.config.issuer)));
    }
    Ok(token.id())
}
