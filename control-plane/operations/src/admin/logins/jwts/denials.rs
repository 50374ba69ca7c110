//! Denies an issuer, one of its keys, or one JWT.

use std::collections::BTreeSet;

use revoq_api::{AdminAction, shortened};
use revoq_credentials::login::jwt::{JwtIssuer, JwtKey, UnverifiedJwt};
use revoq_credentials::{Fingerprint, Transition};
use revoq_proto::convert::values;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_state::logins::{JwtKeyHistory, JwtStep};
use revoq_state::query;

use crate::admin::AdminOperations;
use crate::admin::revocation::transitions::{check_comment, check_reason};

const UNKNOWN_KEY: &str = "the issuer has no known key with this thumbprint, so check it: no session ends now, \
     and the key is rejected if it appears";
const LIST_IS_FULL: &str = "the tenant has reached jwt_revoked_bytes_max: further revocations are enforced, but \
     only the audit log lists them; to deny many JWTs, remove their signing key";

impl AdminOperations {
    pub(crate) async fn transition_jwt_issuer(
        &self,
        request: v1::TransitionJwtIssuerRequest,
    ) -> Result<v1::JwtChangeResponse, Error> {
        let v1::TransitionJwtIssuerRequest { tenant, name, transition, reason, comment, dry_run } = request;
        let target = self.jwt_target(AdminAction::TransitionJwtIssuer, &tenant, &name).await?;
        check_comment(&comment)?;
        let transition = values::transition(transition, reason)?;
        check_reason(transition)?;
        let step = JwtStep::Transition { transition, comment };
        self.change_jwt_issuer(&target, step, dry_run).await
    }

    pub(crate) async fn remove_jwt_key(
        &self,
        request: v1::RemoveJwtKeyRequest,
    ) -> Result<v1::JwtChangeResponse, Error> {
        let target = self.jwt_target(AdminAction::RemoveJwtKey, &request.tenant, &request.name).await?;
        let issuer = target.issuer()?;
        let history =
            query::jwt::key_history(&self.read(target.permit).await?, &issuer.tenant, &issuer.config.issuer)?;
        let (thumbprint, warning) = find_key(issuer, &history, &request.key)?;
        let mut response =
            self.change_jwt_issuer(&target, JwtStep::RemoveKey { thumbprint }, request.dry_run).await?;
        response.warnings.extend(warning);
        if issuer.keys.iter().all(|key| key.thumbprint() == thumbprint) {
            response.warnings.push(
                "the issuer has no other key, so all its JWTs are rejected until it gets one".to_owned(),
            );
        }
        Ok(response)
    }

    pub(crate) async fn revoke_jwt(
        &self,
        request: v1::RevokeJwtRequest,
    ) -> Result<v1::JwtChangeResponse, Error> {
        let v1::RevokeJwtRequest { tenant, name, jti, jwt, reason, comment, dry_run } = request;
        let target = self.jwt_target(AdminAction::RevokeJwt, &tenant, &name).await?;
        check_comment(&comment)?;
        let id = jwt_id(target.issuer()?, jti, &jwt)?;
        let reason = values::revocation_reason("reason", reason)?;
        check_reason(Transition::Revoke(reason))?;
        let is_full = query::jwt::is_revocation_list_full(&self.read(target.permit).await?, &target.tenant)?;
        let mut response =
            self.change_jwt_issuer(&target, JwtStep::RevokeId { id, reason, comment }, dry_run).await?;
        response.warnings.extend(is_full.then(|| LIST_IS_FULL.to_owned()));
        Ok(response)
    }
}

fn has_thumbprint(issuer: &JwtIssuer, thumbprint: &Fingerprint) -> bool {
    issuer.removed_keys.contains(thumbprint) || issuer.keys.iter().any(|key| key.thumbprint() == *thumbprint)
}

/// Returns the thumbprint of a present or past key, with a warning if the caller may mean another key. Known
/// thumbprints come first, because the provider chooses the IDs.
fn find_key(
    issuer: &JwtIssuer,
    history: &JwtKeyHistory,
    text: &str,
) -> Result<(Fingerprint, Option<String>), Error> {
    let given = text.parse::<Fingerprint>().ok();
    if let Some(known) = given.filter(|given| has_thumbprint(issuer, given) || history.contains(given)) {
        return Ok((known, None));
    }
    let current = issuer.keys.iter().filter(|key| key.id.as_deref() == Some(text));
    let current: BTreeSet<_> = current.map(JwtKey::thumbprint).collect();
    let mut past = history.with_id(text);
    let named = if current.is_empty() { past.clone() } else { current.into_iter().collect() };
    past.retain(|key| !named.contains(key) && !issuer.removed_keys.contains(key));
    let list = |keys: &[Fingerprint]| keys.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    match (named.as_slice(), given) {
        ([], None) => Err(Error::NotFound { what: "signing key".into(), value: shortened(text) }),
        ([], Some(unknown)) => Ok((unknown, Some(UNKNOWN_KEY.to_owned()))),
        ([only], _) => {
            let warning = format!("earlier keys had this ID too; remove them by thumbprint: {}", list(&past));
            Ok((*only, (!past.is_empty()).then_some(warning)))
        }
        (several, _) => Err(Error::invalid(
            "key",
            text,
            format!("several keys have this ID; give a thumbprint: {}", list(several)),
        )),
    }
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
