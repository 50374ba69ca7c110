//! The one rule for query parameters and body fields that a route does not have.
//!
//! Such a name is refused if ignoring it could give a wrong result, and otherwise earns a warning. The inputs of each
//! route come from its `OpenAPI` description, so a new route needs no code here.

use std::collections::HashMap;

use axum::http::{Method, StatusCode};
use serde_json::Value;

use super::Problem;
use super::schemas::resolve;
use super::spelling::{resembles, resembles_tenant};

pub(super) const TENANT: &str = "tenant";
/// Names that narrow a request or move through a list, in this API or in others.
const SELECTORS: &str = "after authority before client_id device filter fingerprint from label next offset page \
                         page_token prefix q query search selector since skip state to topic until";
/// The prefixes of the routes that have always refused every unknown parameter.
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
/// An empty value of these parameters has a meaning.
const MAY_BE_EMPTY: [&str; 3] = ["after", "cursor", "device"];

/// The inputs of every route, by method and path template.
pub(super) struct Routes(HashMap<(String, String), RouteInputs>);

impl Routes {
    pub(super) fn of(document: &Value) -> Routes {
        let mut routes = HashMap::new();
        for (path, operations) in document["paths"].as_object().into_iter().flatten() {
            for (method, operation) in operations.as_object().into_iter().flatten() {
                let mut inputs = RouteInputs::of(document, operation);
                // A deletion that selects by its query string would delete too much.
                let is_selective = inputs.parameters.iter().any(|name| name != TENANT && name != "dry_run");
                inputs.is_strict = (method == "delete" && is_selective)
                    || STRICT_PATHS.iter().any(|prefix| path.starts_with(prefix));
                routes.insert((method.to_uppercase(), path.clone()), inputs);
            }
        }
        Routes(routes)
    }

    pub(super) fn find(&self, method: &Method, path: &str) -> Option<&RouteInputs> {
        let method = if method == Method::HEAD { "GET" } else { method.as_str() };
        self.0.get(&(method.to_owned(), path.to_owned()))
    }
}

/// The inputs that one route accepts.
#[derive(Default)]
pub(super) struct RouteInputs {
    pub(super) parameters: Vec<String>,
    /// The parameters that are booleans.
    pub(super) flags: Vec<String>,
    pub(super) headers: Vec<String>,
    pub(super) has_body: bool,
    pub(super) fields: Vec<String>,
    /// Whether the handler itself refuses unknown fields.
    is_closed: bool,
    /// The fields of the items in the response, which a caller may try as filters.
    listed: Vec<String>,
    is_strict: bool,
}

impl RouteInputs {
    fn of(document: &Value, operation: &Value) -> RouteInputs {
        let schemas = &document["components"]["schemas"];
        let keys = |schema: &Value| -> Vec<String> {
            schema["properties"].as_object().into_iter().flatten().map(|(name, _)| name.clone()).collect()
        };
        let named = |is_wanted: fn(&Value) -> bool| -> Vec<String> {
            let all = operation["parameters"].as_array().into_iter().flatten().filter(|one| is_wanted(one));
            all.filter_map(|one| one["name"].as_str().map(str::to_owned)).collect()
        };
        let body = resolve(schemas, &operation["requestBody"]["content"]["application/json"]["schema"]);
        let response =
            resolve(schemas, &operation["responses"]["200"]["content"]["application/json"]["schema"]);
        RouteInputs {
            parameters: named(|one| one["in"] == "query"),
            flags: named(|one| one["schema"]["type"] == "boolean"),
            headers: named(|one| one["in"] == "header"),
            has_body: operation["requestBody"].is_object(),
            fields: keys(body),
            is_closed: body["additionalProperties"] == false,
            listed: keys(resolve(schemas, &response["properties"]["items"]["items"])),
            is_strict: false,
        }
    }

    pub(super) fn has_parameter(&self, name: &str) -> bool {
        name == TENANT || self.parameters.iter().any(|known| known == name)
    }

    /// Returns a warning if the query parameter has no effect.
    pub(super) fn check_parameter(&self, name: &str, value: &str) -> Result<Option<String>, Problem> {
        if self.has_parameter(name) {
            let is_unset = value.is_empty() && !MAY_BE_EMPTY.contains(&name);
            return Ok(is_unset.then(|| format!("the parameter `{name}` is empty, so its default applies")));
        }
        let remedy = if self.fields.iter().any(|field| field == name) {
            Some("it belongs in the JSON body".to_owned())
        } else {
            self.misspelling(name).or_else(|| self.selection(name))
        };
        verdict("parameter", name, remedy, StatusCode::BAD_REQUEST)
    }

    /// Returns a warning if `name`, one of the body's fields `all`, has no effect.
    pub(super) fn check_field(&self, name: &str, all: &[String]) -> Result<Option<String>, Problem> {
        if self.is_closed || self.fields.iter().any(|field| field == name) {
            return Ok(None);
        }
        let has_payload =
            |names: &[String]| names.iter().any(|name| name == "payload" || name == "payload_base64");
        let remedy = if self.has_parameter(name) {
            Some("it belongs in the query string".to_owned())
        } else if let Some(remedy) = self.misspelling(name) {
            Some(remedy)
        } else if has_payload(&self.fields) && !has_payload(all) {
            // An empty message is a different command, and deletes a retained one.
            Some("the message would be empty; put its content in `payload`".to_owned())
        } else {
            self.selection(name).filter(|_| !self.has_body)
        };
        verdict("field", name, remedy, StatusCode::UNPROCESSABLE_ENTITY)
    }

    fn misspelling(&self, name: &str) -> Option<String> {
        let mut known = self.fields.iter().chain(&self.parameters).map(String::as_str);
        let meant = known.find(|known| resembles(name, known)).or(resembles_tenant(name).then_some(TENANT))?;
        Some(format!("did you mean `{meant}`?"))
    }

    fn selection(&self, name: &str) -> Option<String> {
        let mut selectors = SELECTORS.split_whitespace().chain(self.listed.iter().map(String::as_str));
        let is_refused = self.is_strict || selectors.any(|selector| resembles(name, selector));
        is_refused.then(|| match self.parameters.join(", ").as_str() {
            "" => "this route has no parameters".to_owned(),
            all => format!("this route has only the parameters {all}"),
        })
    }
}

fn verdict(
    kind: &str,
    name: &str,
    remedy: Option<String>,
    status: StatusCode,
) -> Result<Option<String>, Problem> {
    let Some(remedy) = remedy else { return Ok(Some(format!("the unknown {kind} `{name}` was ignored"))) };
    Err(Problem::unknown_field(name, &remedy).with_status(status))
}
