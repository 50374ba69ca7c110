//! The rules that hold for every route. They are applied before and after its handler.
//!
//! Nothing in a request is silently ignored: see [`inputs`](super::inputs). A route supports a dry run only if its
//! API description declares [`DryRun`], so a new route refuses one by default. Every POST honours an idempotency key.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{DefaultBodyLimit, FromRequest as _, FromRequestParts, MatchedPath, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;
use revoq_api::view::Fence;
use revoq_api::{AdminAction, IDEMPOTENCY_KEY, has_role, shortened};
use revoq_proto::TENANT_SCOPE;
use serde::de::IgnoredAny;
use serde_json::{Map, Value, json};
use utoipa::IntoParams;

use super::api_client::ApiClient;
use super::crls::is_upload;
use super::inputs::{RouteInputs, Routes, TENANT};
use super::spelling::{letters, resembles_dry_run, resembles_tenant};
use super::{Problem, RestState, fences};
use crate::blocking::run_blocking;

/// The response header that repeats each warning about the request, for responses that are not JSON.
pub(super) const WARNING: &str = "revoq-warning";
const WARNINGS_MAX: usize = 8;
const DRY_RUN: &str = "dry_run";
const DRY_RUN_SPELLINGS: [&str; 3] = [DRY_RUN, "dry-run", "dryRun"];
const PREFER: &str = "prefer";

/// The size limit of a REST request's body.
const BODY_BYTES_MAX: usize = 256 * 1024; // limit: lists
/// The size limit of a REST request's body that holds a list of entries or a message.
const LARGE_BODY_BYTES_MAX: usize = 8 * 1024 * 1024; // limit: lists
/// The maximum number of top-level fields in a REST request's body, and of its unknown query parameters.
const NAMES_MAX: usize = 100; // limit: lists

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

/// Checks a request against the inputs of its route, applies its idempotency key, and completes the response.
pub(super) async fn check(
    State((rest, routes)): State<(RestState, Arc<Routes>)>,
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
    let path = parts.extensions.get::<MatchedPath>().map_or("", MatchedPath::as_str).to_owned();
    // No body is read for an unauthenticated caller.
    let mut client = ApiClient::from_request_parts(&mut parts, &rest).await?;
    let Some(route) = routes.find(&parts.method, &path) else {
        // The method is not allowed.
        return Ok(next.run(Request::from_parts(parts, body)).await);
    };
    let is_dry_run = !parts.method.is_safe() && check_change(route, &parts)?;
    let mut warnings = check_query(route, &parts)?;
    let patience = fences::patience(parts.headers.get_all(PREFER));
    if !parts.method.is_safe() {
        client.api = client.api.tracking_denial();
        parts.extensions.insert(client.clone());
    }
    let key = parts.headers.get(IDEMPOTENCY_KEY).filter(|_| !parts.method.is_safe()).cloned();
    if key.is_some() && parts.method != Method::POST {
        warnings.push(format!("{IDEMPOTENCY_KEY} was ignored, because a {} is safe to repeat", parts.method));
    }
    let body = if is_upload(&path, &parts) {
        body
    } else {
        let body = read_body(route, &client, &mut parts, body).await?;
        warnings.extend(check_body(route, &parts.method, BodyFields::of(&body).await?)?);
        if let Some(key) = key.filter(|_| parts.method == Method::POST) {
            let content = [parts.uri.to_string().as_bytes(), &body].join(&b'\n');
            let api = client.api.with_idempotency_key(&client.caller, key.as_bytes(), Some(&content))?;
            // A dry run checks the key, but leaves it unused.
            if !is_dry_run {
                client.api = api;
                parts.extensions.insert(client.clone());
            }
        }
        Body::from(body)
    };
    normalize_flags(route, &mut parts);
    let response = next.run(Request::from_parts(parts, body)).await;
    if warnings.len() > WARNINGS_MAX {
        let omitted = warnings.drain(WARNINGS_MAX - 1..).count();
        warnings.push(format!("{omitted} more warnings are omitted; correct these to see them"));
    }
    let fence = fences::of_denial(&client, patience).await;
    annotate(response, warnings, client.api.is_repeated(), fence).await
}

/// Rejects a mutating request with an unsupported dry run or precondition. Returns whether it is a dry run.
fn check_change(route: &RouteInputs, parts: &Parts) -> Result<bool, Problem> {
    let is_dry_run = parse_query(parts.uri.query().unwrap_or_default())?;
    if is_dry_run && !route.has_parameter(DRY_RUN) {
        return Err(Problem::invalid_field(DRY_RUN, dry_run_remedy(route)));
    }
    if let Some(header) = dry_run_header(&parts.headers) {
        return Err(Problem::invalid_field(header, dry_run_remedy(route)));
    }
    for condition in ["If-Match", "If-None-Match"] {
        if parts.headers.contains_key(condition) && !route.headers.iter().any(|known| known == condition) {
            return Err(Problem::unknown_field(condition, "this route cannot check a precondition"));
        }
    }
    Ok(is_dry_run)
}

fn dry_run_remedy(route: &RouteInputs) -> &'static str {
    if route.has_parameter(DRY_RUN) {
        "nothing changed; for a dry run, add `dry_run=true` to the query string"
    } else {
        "nothing changed; this route does not support a dry run"
    }
}

fn check_query(route: &RouteInputs, parts: &Parts) -> Result<Vec<String>, Problem> {
    let mut warnings = Vec::new();
    for (name, value) in form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes()) {
        // A request that only reads is as good as a dry run.
        if !DRY_RUN_SPELLINGS.contains(&&*name) {
            warnings.extend(route.check_parameter(&shortened(&name), &value)?);
        }
        if warnings.len() > NAMES_MAX {
            let detail = format!(
                "the query string has more than {NAMES_MAX} unknown or empty parameters; nothing changed"
            );
            return Err(Problem::new(StatusCode::BAD_REQUEST, detail));
        }
    }
    Ok(warnings)
}

async fn read_body(
    route: &RouteInputs,
    client: &ApiClient,
    parts: &mut Parts,
    body: Body,
) -> Result<Bytes, Problem> {
    let is_large = route.fields.iter().any(|field| field == "entries" || field == "payload");
    let may_be_large = is_large && has_role(&client.caller, AdminAction::PublishMessage.role());
    let limit = if may_be_large { LARGE_BODY_BYTES_MAX } else { BODY_BYTES_MAX };
    let mut request = Request::from_parts(parts.clone(), body);
    DefaultBodyLimit::max(limit).apply(&mut request);
    // The handler's extractor needs the same limit.
    parts.extensions = request.extensions().clone();
    Bytes::from_request(request, &()).await.map_err(|rejection| match rejection.status() {
        status @ StatusCode::PAYLOAD_TOO_LARGE => {
            Problem::new(status, format!("the body is larger than the limit of {} KiB", limit >> 10))
        }
        _ => rejection.into(),
    })
}

fn check_body(route: &RouteInputs, method: &Method, fields: BodyFields) -> Result<Vec<String>, Problem> {
    let BodyFields { names, is_json } = fields;
    if let Some(field) = names.iter().find(|name| !method.is_safe() && resembles_dry_run(name)) {
        let problem = Problem::invalid_field(field, dry_run_remedy(route));
        return Err(problem.with_status(StatusCode::UNPROCESSABLE_ENTITY));
    }
    let mut warnings = Vec::new();
    // Malformed JSON gets the handler's error, which does not repeat the body.
    for name in names.iter().filter(|_| is_json || !route.has_body) {
        warnings.extend(route.check_field(name, &names)?);
    }
    Ok(warnings)
}

/// The top-level names in a JSON object or a form. They are few and short, because each is compared with every name
/// that the route knows.
struct BodyFields {
    names: Vec<String>,
    is_json: bool,
}

impl BodyFields {
    async fn of(body: &Bytes) -> Result<BodyFields, Problem> {
        if body.len() <= BODY_BYTES_MAX {
            return BodyFields::parse(body);
        }
        let body = body.clone();
        run_blocking(move || BodyFields::parse(&body)).await?
    }

    fn parse(body: &[u8]) -> Result<BodyFields, Problem> {
        // serde would assign the items to the fields in order. `[]` is harmless, and PHP sends it for an empty map.
        if serde_json::from_slice::<Vec<IgnoredAny>>(body).is_ok_and(|items| !items.is_empty()) {
            let detail = "the body is a JSON array; nothing changed; send one object per request";
            return Err(Problem::new(StatusCode::UNPROCESSABLE_ENTITY, detail));
        }
        let object = serde_json::from_slice::<BTreeMap<String, IgnoredAny>>(body);
        let is_name = |name: &str| name.chars().all(|c| c.is_ascii_alphabetic() || "-_".contains(c));
        let names: Vec<_> = match &object {
            Ok(fields) => fields.keys().map(|name| shortened(name)).take(NAMES_MAX + 1).collect(),
            Err(_) => {
                let names = form_urlencoded::parse(body).filter(|(name, _)| is_name(name));
                names.map(|(name, _)| shortened(&name)).take(NAMES_MAX + 1).collect()
            }
        };
        if names.len() > NAMES_MAX {
            let detail = format!("the body has more than {NAMES_MAX} fields; nothing changed");
            return Err(Problem::new(StatusCode::UNPROCESSABLE_ENTITY, detail));
        }
        Ok(BodyFields { names, is_json: object.is_ok() })
    }
}

/// Lets every boolean parameter have the spellings of [`boolean`], such as Python's `True`.
fn normalize_flags(route: &RouteInputs, parts: &mut Parts) {
    let Some(query) = parts.uri.query().filter(|_| !route.flags.is_empty()) else { return };
    let mut normalized = form_urlencoded::Serializer::new(String::new());
    for (name, value) in form_urlencoded::parse(query.as_bytes()) {
        match boolean(&value).filter(|_| route.flags.iter().any(|flag| *flag == *name)) {
            Some(flag) => normalized.append_pair(&name, &flag.to_string()),
            None => normalized.append_pair(&name, &value),
        };
    }
    if let Ok(uri) = format!("{}?{}", parts.uri.path(), normalized.finish()).parse() {
        parts.uri = uri;
    }
}

/// Adds the warnings and the fence of a denial to a response, and marks the response to a repeated request.
async fn annotate(
    response: Response,
    warnings: Vec<String>,
    is_repeated: bool,
    fence: Option<Fence>,
) -> Result<Response, Problem> {
    let (mut parts, body) = response.into_parts();
    for warning in &warnings {
        let value = HeaderValue::from_str(&warning.escape_default().to_string()).expect("printable ASCII");
        parts.headers.append(WARNING, value);
    }
    let is_json = parts.headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind == "application/json");
    if !is_json || (warnings.is_empty() && !is_repeated && fence.is_none()) {
        return Ok(Response::from_parts(parts, body));
    }
    // The body is already in memory.
    let body = to_bytes(body, usize::MAX).await.ok();
    let mut fields: Map<String, Value> = body
        .and_then(|body| serde_json::from_slice(&body).ok())
        .ok_or_else(|| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "cannot read the response"))?;
    if is_repeated {
        fields.insert("repeated".to_owned(), true.into());
        if parts.status == StatusCode::CREATED {
            parts.status = StatusCode::OK;
        }
    }
    if let Some(fence) = fence {
        if !fence.effective {
            let location = AdminAction::Fence.path().replace("{revision}", &fence.revision.to_string());
            parts.headers.insert(header::LOCATION, location.parse().expect("a path is ASCII"));
            parts.status = StatusCode::ACCEPTED;
        }
        fields.insert("fence".to_owned(), json!(fence));
    }
    if !warnings.is_empty()
        && let Some(all) = fields.entry("warnings").or_insert(Value::Array(Vec::new())).as_array_mut()
    {
        all.extend(warnings.into_iter().map(Value::from));
    }
    parts.headers.remove(header::CONTENT_LENGTH);
    Ok(Response::from_parts(parts, Value::Object(fields).to_string().into()))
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
            return Err(Problem::unknown_field(&name, "did you mean `dry_run`?"));
        } else if name != TENANT && resembles_tenant(&name) {
            return Err(Problem::unknown_field(&name, "did you mean `tenant`?"));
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

fn is_guarded(name: &str) -> bool {
    resembles_dry_run(name) || resembles_tenant(name)
}

#[cfg(test)]
mod tests {
    use allocation_counter::measure;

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
            let names = BodyFields::parse(body.as_bytes()).map_or_default(|fields| fields.names);
            let found = names.into_iter().find(|name| resembles_dry_run(name));
            assert_eq!(found.as_deref(), field, "{body}");
        }
    }

    #[test]
    fn a_body_is_checked_once_however_many_and_long_its_names_are() {
        let mut route = RouteInputs::default();
        route.has_body = true;
        route.fields.extend((0..50).map(|number| format!("known{number}")));
        let cost = |count: usize, length: usize| {
            let names = (0..count).map(|number| (format!("{number}{}", "x".repeat(length)), Value::Null));
            let body = Value::Object(names.collect()).to_string();
            let used = measure(|| {
                let fields = BodyFields::parse(body.as_bytes());
                let warnings = fields.and_then(|fields| check_body(&route, &Method::POST, fields));
                assert_eq!(warnings.ok().map(|all| all.len()), (count <= NAMES_MAX).then_some(count));
            });
            used.bytes_total
        };
        assert!(cost(NAMES_MAX, 20) <= 15 * cost(NAMES_MAX / 10, 20));
        assert!(cost(10_000, 20) <= 15 * cost(1_000, 20));
        assert!(cost(1, 1_000_000) <= 5_000_000, "a long name is not copied for each known one");
    }
}
