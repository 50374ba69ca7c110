//! Checks and reads the claims of an ID token (OIDC Core 1.0 section 3.1.3.7).

use std::collections::BTreeSet;
use std::time::Duration;

use revoq_api::view::printable;
use revoq_credentials::Millis;
use revoq_state::sso::{SSO_NAME_BYTES_MAX, SSO_TEXT_BYTES_MAX, SsoPerson, SsoProvider};
use serde_json::Value;

use super::unusable;
use crate::error::Error;

/// How far the provider's clock may be ahead.
const CLOCK_SKEW_S: f64 = 60.0;

/// Checks that the provider issued an ID token to this client, for the attempt with this nonce.
pub(super) fn check(claims: &Value, provider: &SsoProvider, nonce: &str, now: Millis) -> Result<(), Error> {
    let now = Duration::from_millis(now.0).as_secs_f64();
    let audiences = list(&claims["aud"]);
    let is_client = |value: &Value| value.as_str() == Some(provider.client_id.as_str());
    let is_past = |value: &Value| value.as_f64().is_some_and(|time| time <= now + CLOCK_SKEW_S);
    let checks = [
        ("iss", claims["iss"].as_str() == Some(provider.issuer.as_str())),
        ("aud", audiences.iter().any(is_client)),
        ("azp", claims.get("azp").map_or(audiences.len() == 1, is_client)),
        ("nonce", claims["nonce"].as_str() == Some(nonce)),
        ("exp", claims["exp"].as_f64().is_some_and(|time| time > now)),
        ("iat", is_past(&claims["iat"])),
        ("nbf", claims.get("nbf").is_none_or(is_past)),
        ("sub", claims["sub"].is_string()),
    ];
    match checks.into_iter().find(|(_, holds)| !holds) {
        Some((name, _)) => Err(unusable("ID token")(format!("its claim `{name}` is missing or wrong"))),
        None => Ok(()),
    }
}

/// Looks a claim up by its name, or else as a JSON pointer.
fn find<'a>(claims: &'a Value, name: &str) -> Option<&'a Value> {
    claims.get(name).or_else(|| claims.pointer(name)).filter(|value| !value.is_null())
}

/// Returns the claim with which a provider vouches for one that people can enter themselves (section 5.1).
fn verification_claim(name: &str) -> Option<&'static str> {
    match name.strip_prefix('/').unwrap_or(name) {
        "email" => Some("email_verified"),
        "phone_number" => Some("phone_number_verified"),
        _ => None,
    }
}

/// Like [`find`], but ignores a claim that needs verification, unless the same document has it.
fn find_verified<'a>(claims: &'a Value, name: &str) -> Option<&'a Value> {
    // Some providers send the flag as a string.
    let is_set = |flag: &str| claims[flag] == true || claims[flag] == "true";
    find(claims, name).filter(|_| verification_claim(name).is_none_or(is_set))
}

/// Whether [`person`] can do without a userinfo response.
pub(super) fn is_complete(token: &Value, provider: &SsoProvider) -> bool {
    find_verified(token, &provider.groups_claim).is_some() && find(token, &provider.name_claim).is_some()
}

/// Reads the person and the groups from the ID token, or else from the userinfo response, which may be null.
pub(super) fn person(
    token: &Value,
    userinfo: &Value,
    provider: &SsoProvider,
) -> Result<(SsoPerson, BTreeSet<String>), Error> {
    if !userinfo.is_null() && userinfo["sub"] != token["sub"] {
        return Err(unusable("userinfo response")("its claim `sub` is not that of the ID token"));
    }
    let documents = [token, userinfo];
    let subject = check_text("sub", token["sub"].as_str().unwrap_or_default(), SSO_TEXT_BYTES_MAX)?;
    let name = documents.into_iter().find_map(|claims| find(claims, &provider.name_claim));
    let name = audit_name(&subject, name.and_then(Value::as_str), documents)?;
    let groups = documents.into_iter().find_map(|claims| find_verified(claims, &provider.groups_claim));
    let groups = groups.map_or_default(list);
    Ok((SsoPerson { subject, name }, groups.iter().filter_map(Value::as_str).map(str::to_owned).collect()))
}

/// Says why [`person`] found no groups, and what to change. `refusal` is the error of the userinfo endpoint.
pub(super) fn explain_missing_groups(token: &Value, provider: &SsoProvider, refusal: Option<&str>) -> String {
    let claim = &provider.groups_claim;
    // A distributed claim (section 5.6.2) is not fetched: Entra ID's needs permission to read the directory.
    if token["_claim_names"].get(claim.trim_start_matches('/')).is_some() || token["hasgroups"] == true {
        return format!(
            "the identity provider left the claim `{claim}` out of the ID token, as Entra ID does for a person with \
             over 200 groups. Let it send only the groups that are assigned to the application, or use app roles \
             with `--groups-claim roles`"
        );
    }
    match (refusal, verification_claim(claim)) {
        (Some(refusal), None) => format!(
            "the ID token has no claim `{claim}`, and the userinfo endpoint responded with {refusal}. Let the \
             identity provider put the claim in the ID token"
        ),
        (Some(refusal), Some(flag)) => format!(
            "the ID token has no `{claim}` with `{flag}` set to true, and the userinfo endpoint responded with {refusal}"
        ),
        (None, Some(flag)) => format!("the identity provider sent no `{claim}` with `{flag}` set to true"),
        (None, None) => format!(
            "the identity provider sent no groups in the claim `{claim}`. If it has no groups at all, like Google, \
             map addresses with `--groups-claim email`"
        ),
    }
}

/// Only a verified address stands alone, because anyone may be able to enter a colleague's name or address. It has no
/// space, so it cannot imitate the other forms.
fn audit_name(subject: &str, name: Option<&str>, documents: [&Value; 2]) -> Result<String, Error> {
    let verifies = |claims: &Value| find_verified(claims, "email").and_then(Value::as_str) == name;
    let full = match name.filter(|name| !name.is_empty()) {
        Some(name) if !name.contains(char::is_whitespace) && documents.into_iter().any(verifies) => {
            name.to_owned()
        }
        Some(name) => SsoPerson::qualified_name(subject, name),
        None => format!("subject {subject}"),
    };
    check_text("name", &full, SSO_NAME_BYTES_MAX)
}

/// Accepts a text that can be stored and audited as it is.
pub fn check_text(field: &'static str, text: &str, bytes_max: usize) -> Result<String, Error> {
    if !(1..=bytes_max).contains(&text.len()) || text.trim() != text || printable(text) != text {
        let remedy =
            format!("expected 1 to {bytes_max} bytes, without control characters or a space at either end");
        return Err(Error::invalid(field, text, remedy));
    }
    Ok(text.to_owned())
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}
