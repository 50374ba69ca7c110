//! The `OpenAPI` document, generated from the handlers.

use std::borrow::Cow;

use revoq_api::view::{BulkRevocationResult, CrlImport, JwtChange, SuspensionsChanged, TransitionResult};
use revoq_api::{AdminAction, IDEMPOTENCY_KEY, IDEMPOTENCY_KEY_MAX, Scope};
use serde_json::{Value, json};
use utoipa::openapi::path::{Operation, Parameter, ParameterBuilder, ParameterIn, PathItem};
use utoipa::openapi::schema::{ObjectBuilder, SchemaType, Type};
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityScheme};
use utoipa::openapi::{
    Components, ContentBuilder, InfoBuilder, OpenApi, OpenApiBuilder, Ref, RefOr, Required, ResponseBuilder,
    SecurityRequirement,
};
use utoipa::{PartialSchema, ToSchema as _};

use super::guard::WARNING;
use super::{Problem, schemas};

const TOKEN: &str = "token";
const JSON: &str = "application/json";
const EVENT_STREAM: &str = "text/event-stream";
const PROBLEM: &str = "Problem";
const TENANT: &str = "^[a-z0-9][a-z0-9._-]{0,63}$";
/// A GET treats an empty `tenant` as absent.
const TENANT_OR_EMPTY: &str = "^([a-z0-9][a-z0-9._-]{0,63})?$";
/// Routes for which the parameter `tenant` is not advertised, besides those with [`Scope::Cluster`].
const CLUSTER_WIDE: [&str; 2] = ["/api/v1/status", "/api/v1/tenants"];

/// These responses have no entity tag.
const STREAMS: [AdminAction; 4] =
    [AdminAction::Follow, AdminAction::TakeBackup, AdminAction::Trace, AdminAction::WatchEvents];

/// The schemas of the responses to denials.
const DENIALS: [fn() -> Cow<'static, str>; 5] = [
    TransitionResult::name,
    SuspensionsChanged::name,
    BulkRevocationResult::name,
    JwtChange::name,
    CrlImport::name,
];

/// Returns the document without any paths.
pub(super) fn base_document() -> OpenApi {
    let info = InfoBuilder::new()
        .title("Revoq")
        .description(Some(
            "Manage device credentials and sessions. Create an API token with `revoqctl api-token create`.",
        ))
        .version(env!("CARGO_PKG_VERSION"));
    OpenApiBuilder::new()
        .info(info.build())
        .security(Some([SecurityRequirement::new::<_, [&str; 0], &str>(TOKEN, [])]))
        .build()
}

/// Returns the document as it is served.
pub(super) fn complete(document: OpenApi) -> Value {
    let mut document = serde_json::to_value(with_shared_parts(document)).expect("a document has string keys");
    schemas::simplify(&mut document);
    let mut paths = document["paths"].take();
    for (path, operations) in paths.as_object_mut().into_iter().flatten() {
        for (method, operation) in operations.as_object_mut().into_iter().flatten() {
            // Generators make a module or a class of each tag.
            operation["tags"] = json!([path.split('/').nth(3)]);
            for (status, response) in operation["responses"].as_object_mut().into_iter().flatten() {
                if status.starts_with('2') {
                    describe_success(&mut document["components"]["schemas"], method, response);
                }
            }
            add_accepted(&mut operation["responses"]);
        }
    }
    let fence = &mut paths[AdminAction::Fence.path()]["get"]["responses"]["200"]["content"];
    fence[EVENT_STREAM] = event_stream(&fence[JSON]["schema"]);
    document["paths"] = paths;
    document
}

/// Describes a response, including what the guard may add to it.
fn describe_success(components: &mut Value, method: &str, response: &mut Value) {
    let content = &mut response["content"];
    if let Some(events) = content.get_mut(EVENT_STREAM) {
        *events = event_stream(&events["schema"]);
    }
    if let Some(file) = content.get_mut("application/octet-stream") {
        file["schema"] = json!({"type": "string", "format": "binary"});
    }
    let name = content.get(JSON).and_then(|body| schemas::referenced(&body["schema"]));
    let mut description = json!("The request succeeded");
    if let Some(schema) = name.and_then(|name| components.get_mut(name)) {
        description = schema.get("description").cloned().unwrap_or(description);
        if let Some(fields) = schema.get_mut("properties").and_then(Value::as_object_mut) {
            let text = "Parts of the request that had no effect, and consequences that you may not expect.";
            fields
                .entry("warnings")
                .or_insert(json!({"type": "array", "items": {"type": "string"}, "description": text}));
            if method == "post" {
                let text =
                    "True if an earlier request had the same `Idempotency-Key`. Secrets are then omitted.";
                fields.insert("repeated".to_owned(), json!({"type": "boolean", "description": text}));
            }
        }
    }
    if response["description"].as_str().is_none_or(str::is_empty) {
        response["description"] = description;
    }
    let text = "A part of the request that had no effect";
    response["headers"][WARNING] = json!({"description": text, "schema": {"type": "string"}});
}

/// Documents the response to a denial whose fence is still open.
fn add_accepted(responses: &mut Value) {
    let is_denial = |response: &&Value| {
        schemas::referenced(&response["content"][JSON]["schema"])
            .is_some_and(|name| DENIALS.iter().any(|of| of() == name))
    };
    if let Some(mut accepted) =
        ["200", "201"].iter().filter_map(|status| responses.get(status)).find(is_denial).cloned()
    {
        accepted["description"] =
            json!("The denial is committed, but not every broker node has confirmed it yet");
        accepted["headers"]["Location"] = json!({"description": "The fence", "schema": {"type": "string"}});
        responses["202"] = accepted;
    }
}

/// `OpenAPI` 3.1 cannot describe single events, so an extension names the schema of their data.
fn event_stream(data: &Value) -> Value {
    json!({"schema": {"type": "string"}, "x-event-data": data})
}

/// Adds the parts that operations share: authentication, errors, caching and idempotency.
fn with_shared_parts(mut document: OpenApi) -> OpenApi {
    let components = document.components.get_or_insert_with(Components::new);
    components.add_security_scheme(TOKEN, SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer)));
    components.schemas.insert(PROBLEM.to_owned(), Problem::schema());
    let schema = Ref::from_schema_name(PROBLEM);
    let problem = ResponseBuilder::new()
        .description("The request failed")
        .content("application/problem+json", ContentBuilder::new().schema(Some(schema)).build());
    components.responses.insert(PROBLEM.to_owned(), problem.build().into());
    for (path, PathItem { get, put, post, delete, .. }) in &mut document.paths.paths {
        if !STREAMS.iter().any(|action| action.path() == path) {
            get.as_mut().map(add_if_none_match);
        }
        post.as_mut().map(add_idempotency_key);
        let is_cluster_wide = is_cluster_wide(path);
        for (operation, tenant) in [(get, TENANT_OR_EMPTY), (put, TENANT), (post, TENANT), (delete, TENANT)] {
            let Some(operation) = operation else { continue };
            if !is_cluster_wide {
                add_tenant_parameter(operation, tenant);
            }
            let problem = RefOr::Ref(Ref::new(format!("#/components/responses/{PROBLEM}")));
            operation.responses.responses.insert("default".to_owned(), problem);
        }
    }
    document
}

/// Whether `path` has no use for the parameter `tenant`. Operations with different scopes can share a path.
fn is_cluster_wide(path: &str) -> bool {
    let is_at_path = |action: &&AdminAction| action.route().is_some_and(|route| route.path == path);
    let mut actions = AdminAction::ALL.iter().filter(is_at_path).peekable();
    CLUSTER_WIDE.iter().any(|prefix| path.starts_with(prefix))
        || (actions.peek().is_some() && actions.all(|action| action.scope() == Scope::Cluster))
}

/// Documents `tenant` on routes that would otherwise cover every tenant.
fn add_tenant_parameter(operation: &mut Operation, pattern: &str) {
    let name = ObjectBuilder::new().schema_type(Type::String).pattern(Some(pattern));
    let scope = ParameterBuilder::new()
        .name("tenant")
        .parameter_in(ParameterIn::Query)
        .required(Required::False)
        .description(Some("Limits the request to this tenant. Defaults to all tenants of the API token."))
        .schema(Some(name));
    let parameters = operation.parameters.get_or_insert_default();
    if !parameters.iter().any(|known| matches!(known, RefOr::T(known) if known.name == "tenant")) {
        parameters.push(scope.build().into());
    }
}

/// Documents `If-None-Match` and the 304 response.
fn add_if_none_match(operation: &mut Operation) {
    let known = "The `ETag` of an earlier response. If the resource is unchanged, the response is 304";
    operation.parameters.get_or_insert_default().push(header("If-None-Match", known, None).into());
    let same = ResponseBuilder::new().description("Not modified");
    operation.responses.responses.insert("304".to_owned(), same.build().into());
}

/// Documents `Idempotency-Key` and the response to a repeated request.
fn add_idempotency_key(operation: &mut Operation) {
    let key = "A unique key of your choice. If a response is lost, retry with the same key within 24 hours; \
               the change is made only once";
    let parameter = header(IDEMPOTENCY_KEY, key, Some(IDEMPOTENCY_KEY_MAX));
    operation.parameters.get_or_insert_default().push(parameter.into());
    let responses = &mut operation.responses.responses;
    if let Some(RefOr::T(mut made)) = responses.get("201").filter(|_| !responses.contains_key("200")).cloned()
    {
        made.description = "An earlier request with this idempotency key made the change".to_owned();
        responses.insert("200".to_owned(), made.into());
    }
}

fn header(name: &str, description: &str, length_max: Option<usize>) -> Parameter {
    let text = ObjectBuilder::new().schema_type(SchemaType::new(Type::String));
    ParameterBuilder::new()
        .name(name)
        .parameter_in(ParameterIn::Header)
        .description(Some(description))
        .schema(Some(text.min_length(length_max.map(|_| 1)).max_length(length_max)))
        .build()
}
