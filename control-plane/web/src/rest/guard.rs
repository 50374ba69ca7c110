//! Keeps a mutating request from doing more than its caller asked for.
//!
//! Most routes ignore unknown query parameters, which is harmless unless one was meant to be `dry_run` or `tenant`.
//! This layer checks every mutating request before its handler runs. A route supports a dry run only if its
//! API description declares [`DryRun`], so a new route refuses one by default.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::{FromRequest as _, FromRequestParts, MatchedPath, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use revoq_proto::TENANT_SCOPE;
use serde::de::IgnoredAny;
use utoipa::IntoParams;
use utoipa::openapi::path::{ParameterIn, PathItem};
use utoipa::openapi::{OpenApi, RefOr};

use super::api_client::ApiClient;
use super::crls::is_upload;
use super::post::{IDEMPOTENCY_KEY, is_idempotent};
use super::{Problem, RestState};

const DRY_RUN: &str = "dry_run";
const DRY_RUN_SPELLINGS: [&str; 3] = [DRY_RUN, "dry-run", "dryRun"];
const TENANT: &str = "tenant";
const PREFER: &str = "prefer";
/// The prefixes of the routes that reject unknown query parameters. Clients may rely on older routes ignoring them.
const STRICT_PATHS: [&str; 10] = [
    "/api/v1/bridges",
    "/api/v1/diagnosis",
    "/api/v1/findings",
    "/api/v1/presence",
    "/api/v1/retained/by-publisher",
    "/api/v1/set-aside",
    "/api/v1/sso",
    "/api/v1/subscribers",
    "/api/v1/top-clients",
    "/api/v1/trace",
];

/// Whether the caller asked for a dry run. A handler that extracts this must also list it in its `params`.
#[derive(Clone, Copy, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct DryRun {
    /// Report the effect and change nothing. Also accepted as `dry-run` and `dryRun`.
    #[param(required = false)]
    pub(super) dry_run: bool,
}

impl<S: Sync> FromRequestParts<S> for DryRun {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<DryRun, Problem> {
        parse_query(parts.uri.query().unwrap_or_default()).map(|dry_run| DryRun { dry_run })
    }
}

/// The declared query parameters of each route, by method and path template.
pub(super) struct RouteParameters(HashMap<(Method, String), Vec<String>>);

impl RouteParameters {
    pub(super) fn of(document: &OpenApi) -> RouteParameters {
        let mut routes = HashMap::new();
        for (path, PathItem { get, put, post, patch, delete, .. }) in &document.paths.paths {
            let methods =
                [Method::GET, Method::HEAD, Method::PUT, Method::POST, Method::PATCH, Method::DELETE];
            for (method, operation) in methods.into_iter().zip([get, get, put, post, patch, delete]) {
                let Some(operation) = operation else { continue };
                let names = operation.parameters.iter().flatten().filter_map(|parameter| match parameter {
                    RefOr::T(one) if one.parameter_in == ParameterIn::Query => Some(one.name.clone()),
                    _ => None,
                });
                routes.insert((method, path.clone()), names.collect());
            }
        }
        RouteParameters(routes)
    }

    fn declares(&self, parts: &Parts, name: &str) -> bool {
        let path = parts.extensions.get::<MatchedPath>();
        let names = path.and_then(|path| self.0.get(&(parts.method.clone(), path.as_str().to_owned())));
        names.is_some_and(|names| names.iter().any(|one| one == name))
    }

    /// Rejects an unknown query parameter on the [`STRICT_PATHS`].
    fn check_known(&self, parts: &Parts) -> Result<(), Problem> {
        if !STRICT_PATHS.iter().any(|prefix| parts.uri.path().starts_with(prefix)) {
            return Ok(());
        }
        for (name, _) in form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes()) {
            if name != TENANT && !DRY_RUN_SPELLINGS.contains(&&*name) && !self.declares(parts, &name) {
                let remedy = "nothing changed; this route has no such parameter; see /api/v1/openapi.json";
                return Err(Problem::invalid_field(&name, remedy));
            }
        }
        Ok(())
    }
}

/// Rejects a mutating request with an unsupported, misspelled or misplaced dry run, or a misspelled tenant.
pub(super) async fn check(
    State((rest, routes)): State<(RestState, Arc<RouteParameters>)>,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    if request.headers().contains_key(TENANT_SCOPE) {
        return Err(Problem::invalid_field(
            TENANT_SCOPE,
            "this is gRPC metadata; add `tenant=NAME` to the query string",
        ));
    }
    let (mut parts, body) = request.into_parts();
    if parts.method.is_safe() {
        routes.check_known(&parts)?;
        return Ok(next.run(Request::from_parts(parts, body)).await);
    }
    // No body is read for an unauthenticated caller.
    ApiClient::from_request_parts(&mut parts, &rest).await?;
    let path = parts.extensions.get::<MatchedPath>().map_or("", MatchedPath::as_str);
    if parts.method == Method::POST && parts.headers.contains_key(IDEMPOTENCY_KEY) && !is_idempotent(path) {
        return Err(Problem::invalid_field(IDEMPOTENCY_KEY, "omit it, because this route is not idempotent"));
    }
    let is_supported = routes.declares(&parts, DRY_RUN);
    let remedy = if is_supported {
        "nothing changed; for a dry run, add `dry_run=true` to the query string"
    } else {
        "nothing changed; this route does not support a dry run"
    };
    if parse_query(parts.uri.query().unwrap_or_default())? && !is_supported {
        return Err(Problem::invalid_field(DRY_RUN, remedy));
    }
    routes.check_known(&parts)?;
    if let Some(header) = dry_run_header(&parts.headers) {
        return Err(Problem::invalid_field(header, remedy));
    }
    if is_upload(path, &parts) {
        return Ok(next.run(Request::from_parts(parts, body)).await);
    }
    let body = Bytes::from_request(Request::from_parts(parts.clone(), body), &()).await?;
    // serde would assign the items to the fields in order. `[]` is harmless, and PHP sends it for an empty map.
    if serde_json::from_slice::<Vec<IgnoredAny>>(&body).is_ok_and(|items| !items.is_empty()) {
        let detail = "the body is a JSON array; nothing changed; send one object per request";
        return Err(Problem::new(StatusCode::UNPROCESSABLE_ENTITY, detail));
    }
    if let Some(field) = dry_run_field(&body) {
        return Err(Problem::invalid_field(&field, remedy).with_status(StatusCode::UNPROCESSABLE_ENTITY));
    }
    Ok(next.run(Request::from_parts(parts, body.into())).await)
}

/// Whether the query string of a mutating request asks for a dry run.
fn parse_query(query: &str) -> Result<bool, Problem> {
    let mut dry_run = None;
    for (name, value) in form_urlencoded::parse(query.as_bytes()) {
        if DRY_RUN_SPELLINGS.contains(&&*name) {
            let value = boolean(&value).ok_or_else(|| Problem::invalid_field(&name, "use true or false"))?;
            if dry_run.replace(value) == Some(!value) {
                return Err(Problem::invalid_field(&name, "it is both true and false; specify it once"));
            }
        } else if resembles_dry_run(&name) {
            return Err(Problem::invalid_field(&name, "nothing changed; the parameter is spelled `dry_run`"));
        } else if name != TENANT && resembles_tenant(&name) {
            return Err(Problem::invalid_field(&name, "nothing changed; the parameter is spelled `tenant`"));
        } else if value
            .split(';')
            .skip(1)
            .filter_map(|rest| rest.split_once('='))
            .any(|(name, _)| is_guarded(name))
        {
            return Err(Problem::invalid_field(
                &name,
                "nothing changed; separate parameters with `&`, not `;`",
            ));
        }
    }
    Ok(dry_run.unwrap_or_default())
}

/// An empty value is not a boolean: it usually comes from an unset variable, so the caller may have meant
/// either `true` or `false`.
fn boolean(value: &str) -> Option<bool> {
    match value.to_ascii_lowercase().as_str() {
        "true" | "1" => Some(true),
        "false" | "0" => Some(false),
        _ => None,
    }
}

fn dry_run_header(headers: &HeaderMap) -> Option<&str> {
    let is_preferred =
        |value: &HeaderValue| value.to_str().is_ok_and(|value| letters(value).contains("dryrun"));
    let preference = headers.get_all(PREFER).iter().any(is_preferred).then_some(PREFER);
    headers.keys().map(HeaderName::as_str).find(|name| resembles_dry_run(name)).or(preference)
}

/// Finds a dry-run flag in a JSON or form body. Not every handler reads the body or rejects unknown fields.
fn dry_run_field(body: &[u8]) -> Option<String> {
    if let Ok(fields) = serde_json::from_slice::<BTreeMap<String, IgnoredAny>>(body) {
        return fields.into_keys().find(|name| resembles_dry_run(name));
    }
    // Malformed JSON gets the handler's error, which does not repeat the body.
    let is_name = |name: &str| name.chars().all(|c| c.is_ascii_alphabetic() || "-_".contains(c));
    let mut names = form_urlencoded::parse(body).map(|(name, _)| name);
    names.find(|name| is_name(name) && resembles_dry_run(name)).map(Cow::into_owned)
}

fn is_guarded(name: &str) -> bool {
    resembles_dry_run(name) || resembles_tenant(name)
}

fn resembles_dry_run(name: &str) -> bool {
    let name = letters(name);
    name == "dry" || name.contains("dryrun") || is_typo(&name, "dryrun")
}

fn resembles_tenant(name: &str) -> bool {
    let name = letters(name);
    // `amp;` is left over from an HTML-escaped URL.
    let name = name.strip_prefix("amp").unwrap_or(&name);
    is_typo(name.strip_suffix("name").or_else(|| name.strip_suffix("id")).unwrap_or(name), TENANT)
}

/// A name in lower case, without punctuation.
fn letters(name: &str) -> String {
    name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// Whether `name` is a likely typo of `word`. The edit distance may be at most two if their first letters
/// match, and at most one otherwise. This keeps `rerun` and `pendant` from counting as typos.
fn is_typo(name: &str, word: &str) -> bool {
    let edits_max = if name.chars().next() == word.chars().next() { 2 } else { 1 };
    name.chars().count().abs_diff(word.len()) <= edits_max && strsim::osa_distance(name, word) <= edits_max
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_spelling_of_a_dry_run_is_honoured() {
        for query in
            ["dry_run=true", "dry-run=True", "a=b&dryRun=1", "dry%5Frun=TRUE", "dry_run=true&dryRun=true"]
        {
            assert_eq!(parse_query(query).ok(), Some(true), "{query}");
        }
        for query in
            ["", "dry_run=false", "dryRun=0", "tenant=acme", "rerun=1&content=x&pendant&_=1&t=2&id=3"]
        {
            assert_eq!(parse_query(query).ok(), Some(false), "{query}");
        }
    }

    #[test]
    fn unclear_values_and_misspellings_are_refused() {
        let values = "dry_run dry_run= dry-run=maybe dry_run=true&dry_run=false dryRun=false&dry-run=true \
                      x=1;dry_run=true x=1;tenant=acme";
        let dry_runs = "dryrun DRY_RUN DryRun dry+run dry.run dry_rum dyr_run dry_runs dry is_dry_run dry_run[] \
                        ?dry_run amp;dry_run --dry-run";
        let tenants = "Tenant TENANT tenants tennant tenent tennent teanant tenat tenant_id tenantName x-tenant \
                       ?tenant amp;tenant tenant%20";
        let misspelled = dry_runs.split(' ').chain(tenants.split(' ')).map(|name| format!("{name}=true"));
        for query in values.split(' ').map(str::to_owned).chain(misspelled) {
            assert!(parse_query(&query).is_err(), "{query}");
        }
    }

    #[test]
    fn a_flag_in_the_body_is_found() {
        for (body, field) in [
            (r#"{"topic": "a", "dryRun": true}"#, Some("dryRun")),
            ("dry_run=true", Some("dry_run")),
            (r#"{"payload": "dry_run=true", "labels": {"dry_run": "yes"}}"#, None),
            (r#"{"password": "dry run""#, None),
            ("", None),
        ] {
            assert_eq!(dry_run_field(body.as_bytes()).as_deref(), field, "{body}");
        }
    }
}
