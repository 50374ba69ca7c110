//! Masks the token in a client ID, for reports and logs.
//!
//! Only the token that the client itself presents is masked, so a mask reveals nothing about any other string.

use revoq_credentials::{Principal, SecretKind, TokenId};
use revoq_mqtt::ClientId;
use revoq_session::ConnectRequest;

use super::login::AuthMethod;
use crate::transport::{HandshakeIdentity, PeerInfo};

/// Returns the ID to show for a client that is rejected before its token is verified, or `None` for its own ID.
pub(super) fn unverified(
    peer_info: &PeerInfo,
    request: &ConnectRequest,
    auth_method: &AuthMethod,
) -> Option<ClientId> {
    let client_id = request.client_id.as_ref()?;
    let has_only_username = matches!(peer_info.identity, HandshakeIdentity::Anonymous)
        && request.password.as_ref().is_none_or(bytes::Bytes::is_empty);
    let token = match auth_method {
        AuthMethod::TopicToken(Some(token)) => token.as_str(),
        // The client may have misspelled the topic, so any part of its ID may be a token.
        AuthMethod::TopicToken(None) => client_id.as_str(),
        AuthMethod::ConnectFields if has_only_username => {
            request.username.as_ref()?.as_str().split('?').next()?
        }
        AuthMethod::ConnectFields | AuthMethod::Enhanced(_) | AuthMethod::Jwt(_) => return None,
    };
    mask(client_id, token, None)
}

/// Returns the ID to show for an authenticated client, or `None` for its own ID. The token's public ID keeps
/// clients distinct, so that commands can select them. `TokenMask::client_id` on the replicas uses the same form.
pub(super) fn verified(
    principal: &Principal,
    request: &ConnectRequest,
    auth_method: &AuthMethod,
    username: &str,
) -> Option<ClientId> {
    let secret = principal.secret.as_ref().filter(|secret| secret.kind == SecretKind::Token)?;
    let token = match auth_method {
        AuthMethod::TopicToken(token) => token.as_deref()?,
        AuthMethod::ConnectFields | AuthMethod::Enhanced(_) | AuthMethod::Jwt(_) => username,
    };
    mask(request.client_id.as_ref()?, token, Some(TokenId::of(&secret.fingerprint)))
}

fn mask(client_id: &ClientId, token: &str, id: Option<TokenId>) -> Option<ClientId> {
    (!token.is_empty() && client_id.as_str().contains(token)).then(|| {
        let mask = id.map_or_else(|| "{token}".to_owned(), |id| format!("{{token:{id}}}"));
        // An ID that becomes too long is shown as empty.
        client_id.as_str().replace(token, &mask).parse().unwrap_or_default()
    })
}
