//! Device tokens.
//!
//! A replica sees a token's plaintext at creation and on lookup. It stores only a keyed hash, which only
//! replicas can compute.

use aws_lc_rs::rand;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use revoq_api::AdminAction;
use revoq_credentials::{Fingerprint, Selector, Token, TokenId, TokenText, Transition, Username};
use revoq_pki::Keyring;
use revoq_proto::convert::values::optional_time;
use revoq_proto::convert::{parse, parse_optional};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_state::query::{self, TokenFilter};
use revoq_state::{NewToken, Operation};

use crate::access::AuthorizationProof;
use crate::admin::pages::{self, next_page_token, optional_state};
use crate::admin::revocation::effective_state;
use crate::admin::tenants::{self, conflicts};
use crate::admin::{AdminOperations, PageRequest};

/// The number of random bytes in a generated token: enough that it cannot be guessed or collide with a
/// username.
const RANDOM_BYTES: usize = 24;

/// Returns the fingerprint that identifies a token among the credentials.
pub(crate) fn fingerprint(key: &Keyring, text: &str) -> Fingerprint {
    Fingerprint(key.keyed_hash(b"revoq: tokens", text.as_bytes()))
}

impl AdminOperations {
    /// Adds the given token to a device, or generates one, which is returned once and never stored.
    pub(crate) async fn create_token(
        &self,
        request: v1::CreateTokenRequest,
    ) -> Result<v1::CreateTokenResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let device = parse("device", &request.device)?;
        let given = parse_optional("text", &request.text)?;
        let not_after = optional_time(request.not_after_ms);
        let permit = self.permit_in(AdminAction::CreateToken, &tenant)?;
        let generated = if given.is_none() { Some(new_token()?) } else { None };
        if let Some(given) = &given {
            self.ensure_not_a_username(permit, given).await?;
        }
        let text = given.as_ref().or(generated.as_ref()).map_or_default(TokenText::as_str);
        let fingerprint = fingerprint(&self.key_encryption_key, text);
        let new = NewToken { fingerprint, tenant, device, not_after };
        let outcome = self.change_idempotently(permit, Operation::AddToken { token: Box::new(new) }).await?;
        let reader = self.read(permit).await?;
        let token = query::token(&reader, &fingerprint)?
            .ok_or_else(|| Error::Precondition("the token was deleted by a concurrent request".to_owned()))?;
        drop(reader);
        if let Some(given) = &given {
            self.withdraw_if_username(permit, given, token.id()).await?;
        }
        let text = generated.map_or_default(|text| text.as_str().to_owned());
        Ok(v1::CreateTokenResponse { token: Some((&token).into()), text, revision: outcome.revision.0 })
    }

    /// Deletes the token if a password was concurrently set for an identical username. The password takes
    /// precedence.
    async fn withdraw_if_username(
        &self,
        permit: AuthorizationProof<'_>,
        text: &TokenText,
        id: TokenId,
    ) -> Result<(), Error> {
        let Err(taken) = self.ensure_not_a_username(permit, text).await else { return Ok(()) };
        let selector = Selector::Token(id);
        let transition = Transition::Delete;
        let comment = "a username has become the same".to_owned();
        self.change(permit, Operation::Transition { selector, transition, comment }).await?;
        Err(taken)
    }

    /// Rejects a token that equals a username in any tenant, because a login with it would be ambiguous.
    async fn ensure_not_a_username(
        &self,
        permit: AuthorizationProof<'_>,
        text: &TokenText,
    ) -> Result<(), Error> {
        let Ok(username) = text.as_str().parse::<Username>() else { return Ok(()) };
        let reader = self.read(permit).await?;
        for tenant in tenants::all(&reader)? {
            if query::password(&reader, &tenant.name, &username)?.is_some() {
                return Err(conflicts::secret_in_use(
                    permit,
                    "token",
                    "it is a username that has a password",
                ));
            }
        }
        Ok(())
    }

    /// Returns the fingerprint that a token equal to `username` would have, to detect a collision.
    pub(crate) fn as_token(&self, username: &Username) -> Fingerprint {
        fingerprint(&self.key_encryption_key, username.as_str())
    }

    pub(crate) async fn list_tokens(
        &self,
        request: v1::ListTokensRequest,
    ) -> Result<v1::ListTokensResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let device = parse_optional("device", &request.device)?;
        let filter = TokenFilter { device, state: optional_state(request.state)? };
        let paging = PageRequest::parse(request.page_size, &request.page_token)?;
        let reader = self.read_existing_tenant(AdminAction::ListTokens, &tenant).await?;
        let read = |rows| {
            let page = query::list_tokens(&reader, &tenant, &filter, rows, paging.token.as_ref())?;
            page.try_map(|token| effective_state::token(&reader, token))
        };
        let page = pages::read_page(paging.rows, read)?;
        let tokens = page.items.into_iter().map(Into::into).collect();
        Ok(v1::ListTokensResponse {
            tokens,
            next_page_token: next_page_token(page.next),
            revision: reader.applied(),
        })
    }

    pub(crate) async fn show_token(&self, request: v1::ShowTokenRequest) -> Result<v1::Token, Error> {
        let id = parse("id", &request.id)?;
        let permit = self.permit(AdminAction::ShowToken)?;
        let reader = self.read(permit).await?;
        let is_visible = |token: &Token| permit.tenant().is_none_or(|tenant| *tenant == token.tenant);
        let token = query::token_by_id(&reader, &id)?.filter(is_visible);
        let token = token.ok_or_else(|| Error::NotFound { what: "token".into(), value: id.to_string() })?;
        Ok(effective_state::token(&reader, token)?.into())
    }
}

fn new_token() -> Result<TokenText, Error> {
    Ok(random_text()?.parse()?)
}

/// Generates a random secret, encoded as base64url.
pub(crate) fn random_text() -> Result<String, Error> {
    let mut bytes = [0; RANDOM_BYTES];
    rand::fill(&mut bytes).map_err(|_| Error::Randomness)?;
    Ok(URL_SAFE_NO_PAD.encode(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_tokens_differ_and_fingerprints_depend_on_the_key() -> Result<(), Error> {
        let one = new_token()?;
        let other = new_token()?;
        assert_eq!(one.as_str().len(), 32);
        assert_ne!(one, other);
        let key = Keyring::generate()?;
        assert_eq!(fingerprint(&key, one.as_str()), fingerprint(&key, one.as_str()));
        assert_ne!(fingerprint(&key, one.as_str()), fingerprint(&Keyring::generate()?, one.as_str()));
        Ok(())
    }
}
