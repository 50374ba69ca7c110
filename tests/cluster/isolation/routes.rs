//! Every route of the REST API.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use revoq_tests::process::{installed, run};
use serde_json::{Value, json};

use super::ExpectedOutcome::{Harmless, OwnOnly, Refused};
use super::fixture::{ACME, ISSUER, IsolationFixture, RequestTarget, api_client};
use super::transport::{HttpClient, RawResponse, routes_in};
use super::{ExpectedOutcome, IsolationCase, check_coverage, check_isolation};

const PREFIX: &str = "/api/v1";
const DECLARE_DEAD: &str = "POST /nodes/{node}/declare-dead";
const REFRESH_CRL: &str = "POST /crl-sources/{name}/refresh";
const REFRESH_JWKS: &str = "POST /jwt-issuers/{name}/refresh";
const ROUTER: &str = include_str!("../../../control-plane/web/src/rest/mod.rs");

#[derive(Debug, PartialEq)]
struct RestRequest {
    /// Replaces the parameter in the route's path.
    argument: String,
    /// The value of `?tenant=`; empty to leave it out.
    tenant: String,
    body: Value,
}

type RouteCase = IsolationCase<RestRequest>;

/// `tenant` goes into the query string. Request bodies take their tenant from `target`.
fn table(target: &RequestTarget<'_>, tenant: &str) -> Vec<RouteCase> {
    let rows = [
        reads(target),
        cluster_wide(),
        additions(target),
        crls(target),
        jwts(),
        vec![("DELETE /webhooks/{name}/backlog", Harmless, "hook".to_owned(), Value::Null)],
        webhooks(),
        bridges(),
        single_sign_on(),
        renewals(),
        messages(),
        states(target),
        removals(target),
        bulk(target),
        vec![("GET /audit", OwnOnly, String::new(), Value::Null)],
    ];
    let route = |(name, expect, argument, body): RouteTableRow| IsolationCase {
        name,
        expect,
        request: RestRequest { argument, tenant: tenant.to_owned(), body },
    };
    rows.into_iter().flatten().map(route).collect()
}

type RouteTableRow = (&'static str, ExpectedOutcome, String, Value);

fn single_sign_on() -> Vec<RouteTableRow> {
    let all = [
        ("PUT /sso", Refused, json!({"issuer": "", "client_id": "", "client_secret": "", "console_url": ""})),
        ("GET /sso", Refused, Value::Null),
        ("DELETE /sso", Refused, Value::Null),
        ("PUT /sso-mappings/{group}", Harmless, json!({"role": "auditor"})),
        ("GET /sso-mappings", OwnOnly, Value::Null),
        ("DELETE /sso-mappings/{group}", OwnOnly, Value::Null),
        ("GET /sso-sessions", OwnOnly, Value::Null),
        ("DELETE /sso-sessions/{person}", Refused, Value::Null),
    ];
    all.map(|(name, expect, body)| (name, expect, "staff".to_owned(), body)).into()
}

fn renewals() -> Vec<RouteTableRow> {
    let all = [
        ("PUT /renewal", "", json!({})),
        ("GET /renewal", "", Value::Null),
        ("PUT /devices/{name}/enrolment-token", "pump", json!({})),
        ("GET /enrolment-tokens", "", Value::Null),
        ("DELETE /devices/{name}/enrolment-token", "pump", Value::Null),
        ("DELETE /renewal", "", Value::Null),
    ];
    all.map(|(name, argument, body)| (name, OwnOnly, argument.to_owned(), body)).into()
}

fn reads(RequestTarget { of, .. }: &RequestTarget<'_>) -> Vec<RouteTableRow> {
    let revision = of.cut_revision.to_string();
    let all = [
        ("GET /openapi.json", Harmless, ""),
        ("GET /status", Harmless, ""),
        ("GET /archived/{revision}", Harmless, &revision),
        ("GET /fences/{revision}", Harmless, &revision),
        ("GET /sessions", OwnOnly, ""),
        ("GET /refusals", OwnOnly, ""),
        ("GET /events", OwnOnly, ""),
        ("GET /administrators", OwnOnly, ""),
        ("GET /access", OwnOnly, ""),
        ("GET /tenants", OwnOnly, ""),
        ("GET /usage", OwnOnly, ""),
        ("GET /authorities", OwnOnly, ""),
        ("GET /authorities/{name}/crl", OwnOnly, "factory"),
        ("GET /authority-requests", OwnOnly, ""),
        ("GET /devices", OwnOnly, ""),
        ("GET /devices/{name}", OwnOnly, "pump"),
        ("GET /certificates", OwnOnly, ""),
        ("GET /certificates/{id}", OwnOnly, &of.registered.id),
        ("GET /passwords", OwnOnly, ""),
        ("GET /tokens", OwnOnly, ""),
        ("GET /policies", OwnOnly, ""),
        ("GET /policies/{name}", OwnOnly, "open"),
        ("GET /settings", OwnOnly, ""),
        ("GET /settings/{key}", OwnOnly, "lease"),
        ("GET /messages", OwnOnly, ""),
        ("GET /root", Harmless, ""),
        ("GET /authorities/{name}/root", OwnOnly, "factory"),
        ("GET /certificates/{id}/explanation", OwnOnly, &of.registered.id),
        ("GET /passwords/{username}", OwnOnly, "user"),
        ("GET /tokens/{id}", OwnOnly, &of.token_id),
        ("GET /policy-test", OwnOnly, ""),
        ("GET /policy-statements", OwnOnly, ""),
        ("GET /topic-maps", OwnOnly, ""),
        ("GET /persistent-sessions/{client_id}", OwnOnly, "offline"),
        ("GET /queues", OwnOnly, ""),
        ("GET /diagnosis", OwnOnly, ""),
        ("GET /presence", OwnOnly, ""),
        ("GET /top-clients", OwnOnly, ""),
        ("GET /subscribers", OwnOnly, ""),
        ("GET /findings", OwnOnly, ""),
        ("GET /trace", OwnOnly, ""),
        ("GET /retained", OwnOnly, ""),
        ("GET /retained/by-publisher", OwnOnly, ""),
    ];
    all.into_iter().map(|(name, expect, argument)| (name, expect, argument.to_owned(), Value::Null)).collect()
}

fn jwts() -> Vec<RouteTableRow> {
    let all = [
        ("PUT /jwt-issuers/{name}", OwnOnly, json!({"create_devices": true})),
        ("GET /jwt-issuers", OwnOnly, Value::Null),
        (REFRESH_JWKS, Harmless, Value::Null),
        ("POST /jwt-check", OwnOnly, json!({"jwt": "e30.e30."})),
        ("POST /jwt-issuers/{name}/revocations", OwnOnly, json!({"jti": "1"})),
        ("GET /jwt-issuers/{name}/revocations", OwnOnly, Value::Null),
        ("POST /jwt-issuers/{name}/remove-key", OwnOnly, json!({"key": "first"})),
        ("PUT /jwt-issuers/{name}/state", OwnOnly, json!({"state": "suspended"})),
    ];
    all.map(|(name, expect, body)| (name, expect, "sso".to_owned(), body)).into()
}

fn crls(RequestTarget { of, .. }: &RequestTarget<'_>) -> Vec<RouteTableRow> {
    let all = [
        ("PUT /crl-sources/{name}/crl", OwnOnly, json!(of.credentials.crl_pem)),
        ("PUT /crl-sources/{name}", OwnOnly, json!({"interval": "1m"})),
        (REFRESH_CRL, Harmless, Value::Null),
        ("GET /crl-sources", OwnOnly, Value::Null),
        ("POST /crl-sources/{name}/reset", OwnOnly, Value::Null),
        ("DELETE /crl-sources/{name}", OwnOnly, Value::Null),
        ("PUT /crl-discovery", OwnOnly, json!({"enabled": true})),
    ];
    all.into_iter().map(|(name, expect, body)| (name, expect, "plant".to_owned(), body)).collect()
}

fn webhooks() -> Vec<RouteTableRow> {
    let all = [
        ("POST /webhooks", json!({"name": "new", "filter": "unused", "url": super::fixture::WEBHOOK_URL})),
        ("POST /webhooks/{name}", json!({"batch_size": 7})),
        ("GET /webhooks", Value::Null),
        ("GET /webhooks/{name}", Value::Null),
        ("GET /webhooks/{name}/backlog", Value::Null),
        ("DELETE /webhooks/{name}", Value::Null),
    ];
    all.into_iter().map(|(name, body)| (name, OwnOnly, "hook".to_owned(), body)).collect()
}

fn bridges() -> Vec<RouteTableRow> {
    let rules = json!([{"direction": "out", "filter": "unused"}]);
    let all = [
        ("POST /bridges", OwnOnly, json!({"name": "new", "url": super::fixture::peer_url(), "rules": rules})),
        ("POST /bridges/{name}", OwnOnly, json!({"protocol": "3.1.1"})),
        ("GET /bridges", OwnOnly, Value::Null),
        ("GET /bridges/{name}", OwnOnly, Value::Null),
        ("GET /bridges/{name}/backlog", OwnOnly, Value::Null),
        ("DELETE /bridges/{name}/backlog", Harmless, Value::Null),
        ("GET /set-aside", OwnOnly, Value::Null),
        ("POST /set-aside/resend", OwnOnly, Value::Null),
        ("DELETE /set-aside", OwnOnly, Value::Null),
        ("DELETE /bridges/{name}", OwnOnly, Value::Null),
    ];
    all.into_iter().map(|(name, expect, body)| (name, expect, "link".to_owned(), body)).collect()
}

fn cluster_wide() -> Vec<RouteTableRow> {
    let all = [
        ("GET /backup", "", Value::Null),
        ("GET /cluster-authority", "", Value::Null),
        ("POST /cluster-authority/renew", "", json!({})),
        ("POST /cluster-authority/retire", "", json!({})),
        ("GET /keys", "", Value::Null),
        ("POST /keys/rotate", "", json!({})),
        ("POST /join-tokens", "", json!({"kind": "broker"})),
        ("PUT /replicas", "", json!({"replicas": {"control-1": "127.0.0.1:1"}})),
        ("DELETE /nodes/{node}", "2", Value::Null),
        ("PUT /nodes/{node}/drain", "2", json!({})),
        ("DELETE /nodes/{node}/drain", "2", Value::Null),
        (DECLARE_DEAD, "2", json!({"name": "broker-1"})),
        ("POST /rebalance", "", json!({})),
    ];
    all.into_iter().map(|(name, argument, body)| (name, Refused, argument.to_owned(), body)).collect()
}

fn messages() -> Vec<RouteTableRow> {
    let all = [
        ("DELETE /retained/by-publisher", "", Value::Null),
        ("DELETE /retained", "", Value::Null),
        ("DELETE /persistent-sessions/{client_id}", "offline", Value::Null),
        ("POST /sessions/disconnect", "", json!({"client_id": "online"})),
        ("POST /sessions/disconnect", "", json!({"selector": {"device": "pump"}})),
        ("PUT /topic-maps", "", json!({"theirs": "mine/#", "ours": "all/${device}/#"})),
        ("DELETE /topic-maps", "", Value::Null),
    ];
    all.into_iter().map(|(name, argument, body)| (name, OwnOnly, argument.to_owned(), body)).collect()
}

fn additions(&RequestTarget { tenant, fresh, spare, .. }: &RequestTarget<'_>) -> Vec<RouteTableRow> {
    let tenant = Some(tenant).filter(|tenant| !tenant.is_empty());
    let all = [
        ("POST /tenants", Refused, "", json!({"name": "third"})),
        ("PUT /settings/{key}", Refused, "anonymous", json!({"value": "allow"})),
        ("DELETE /settings/{key}", Refused, "client_certificate", Value::Null),
        // The other tenant has a token of this name.
        ("POST /access", OwnOnly, "", json!({"name": "r-ci", "role": "auditor", "tenant": tenant})),
        ("POST /administrators", OwnOnly, "", json!({"name": fresh, "role": "auditor"})),
        ("POST /administrators/{name}/reissue", OwnOnly, fresh, json!({})),
        (
            "POST /audit/prune",
            Refused,
            "",
            json!({"older_than": "1d", "exported": 0, "exported_hash": "0".repeat(64)}),
        ),
        ("POST /devices", OwnOnly, "", json!({"name": fresh})),
        ("POST /devices/{name}/labels", OwnOnly, "pump", json!({"set": {"hall": "Hall 3"}})),
        ("POST /passwords", OwnOnly, "", json!({"username": fresh, "device": fresh})),
        ("POST /tokens", OwnOnly, "", json!({"device": fresh, "text": spare.token_text})),
        ("POST /certificates", OwnOnly, "", json!({"device": fresh, "authority": "factory"})),
        ("POST /certificates/register", OwnOnly, "", json!({"device": fresh, "certificate": spare.leaf_pem})),
        ("POST /authorities", OwnOnly, "", json!({"name": fresh})),
        ("PUT /authority-requests/{name}", OwnOnly, "sub", json!({})),
        ("PUT /authorities/{name}/chain", Refused, "factory", json!({"chain": spare.authority_pem})),
        ("DELETE /authority-requests/{name}", OwnOnly, "sub", Value::Null),
        (
            "POST /authorities/trust",
            OwnOnly,
            "",
            json!({"name": "spare", "certificate": spare.authority_pem}),
        ),
        ("PUT /authorities/{name}/registration", OwnOnly, "plant", json!({"registration": "on-first-use"})),
        ("POST /authorities/{name}/confirm-issuers", OwnOnly, "plant", json!({})),
        ("POST /policies", OwnOnly, "", json!({"name": fresh, "text": "allow connect"})),
        ("POST /policies/{name}/attach", OwnOnly, "open", json!({"device": "pump"})),
        ("POST /messages", OwnOnly, "", json!({"topic": "commands", "payload": "stop"})),
    ];
    all.into_iter().map(|(name, expect, argument, body)| (name, expect, argument.to_owned(), body)).collect()
}

fn states(&RequestTarget { tenant, of, .. }: &RequestTarget<'_>) -> Vec<RouteTableRow> {
    let targets = [
        ("PUT /devices/{name}/state", "pump"),
        ("PUT /certificates/{id}/state", &of.pump.certificate.id),
        ("PUT /passwords/{username}/state", "user"),
        ("PUT /tokens/{id}/state", &of.token_id),
    ];
    let selectors = [
        json!({"serial": {"number": "7", "issuer": ISSUER}}),
        json!({"certificate": of.registered.id}),
        json!({"token": of.token_id}),
        json!({"device": "pump"}),
        json!({"label": "site=north"}),
        json!({"password": "user"}),
        json!({"device_tokens": "pump"}),
        json!({"authority": "factory"}),
        json!({"issued_before": {"time": "2126-01-01T00:00:00Z"}}),
    ];
    let put =
        |(name, argument): (_, &str)| (name, OwnOnly, argument.to_owned(), json!({"state": "suspended"}));
    let post = |expect, selector: Value| {
        ("POST /transitions", expect, String::new(), json!({"selector": selector, "state": "suspended"}))
    };
    let whole = post(Refused, json!({"tenant": if tenant.is_empty() { "default" } else { tenant }}));
    targets
        .map(put)
        .into_iter()
        .chain(selectors.map(|selector| post(OwnOnly, selector)))
        .chain([whole])
        .collect()
}

fn bulk(RequestTarget { of, spare, .. }: &RequestTarget<'_>) -> Vec<RouteTableRow> {
    let fingerprint = revoq_credentials::Fingerprint::of(&of.pump.leaf.chain[0]).to_string();
    let all = [
        ("POST /certificates/import", json!({"entries": [{"certificate": spare.leaf_pem}]})),
        ("POST /suspensions", json!({"suspend": {"names": ["pump"]}})),
        ("POST /suspensions", json!({"reactivate": {"all": true}})),
        ("POST /revocations", json!({"entries": [{"fingerprint": fingerprint}]})),
        ("POST /revocations", json!({"issuer": ISSUER, "entries": [{"serial": "7"}, {"device": "pump"}]})),
    ];
    all.into_iter().map(|(name, body)| (name, OwnOnly, String::new(), body)).collect()
}

fn removals(RequestTarget { of, fresh, .. }: &RequestTarget<'_>) -> Vec<RouteTableRow> {
    vec![
        ("POST /policies/{name}/detach", OwnOnly, "open".to_owned(), json!({"all": true})),
        ("DELETE /policies/{name}", OwnOnly, "open".to_owned(), Value::Null),
        ("DELETE /access/{name}", OwnOnly, of.api_token.clone(), Value::Null),
        ("DELETE /administrators/{name}", OwnOnly, (*fresh).to_owned(), Value::Null),
        ("DELETE /access/{name}", OwnOnly, "ci".to_owned(), Value::Null),
    ]
}

async fn send(
    client: &HttpClient,
    IsolationCase { name, request, .. }: &RouteCase,
    extra: &str,
) -> Result<RawResponse> {
    let (method, route) = name.split_once(' ').context("a method and a route")?;
    let segment =
        |segment: &'static str| if segment.starts_with('{') { request.argument.as_str() } else { segment };
    let path = route.split('/').map(segment).collect::<Vec<_>>().join("/");
    let tenant = if request.tenant.is_empty() { String::new() } else { format!("tenant={}", request.tenant) };
    let filter = match *name {
        "GET /messages" | "GET /retained" | "DELETE /retained" => "filter=%23",
        "GET /retained/by-publisher" | "DELETE /retained/by-publisher" => "unrecorded=true",
        "GET /diagnosis" => "device=pump",
        "GET /top-clients" => "by=reconnects",
        "GET /subscribers" => "topic=commands",
        "GET /trace" => "client_id=online",
        "GET /policy-test" => "device=pump&action=connect",
        "GET /policy-statements" | "DELETE /persistent-sessions/{client_id}" => "device=pump",
        "DELETE /webhooks/{name}/backlog" | "DELETE /bridges/{name}/backlog" => "through=0-0",
        "GET /set-aside" => "bridge=link",
        "POST /set-aside/resend" | "DELETE /set-aside" => "bridge=link&all=true",
        "DELETE /topic-maps" => "theirs=me/%23",
        _ => "",
    };
    let query =
        [&tenant, filter, extra].into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("&");
    let body = match &request.body {
        Value::Null => String::new(),
        Value::String(file) => file.clone(),
        body => body.to_string(),
    };
    client.send(method, &format!("{PREFIX}{path}?{query}"), &body).await
}

/// The operations in `openapi.json` that `is_wanted` accepts.
async fn documented(client: &HttpClient, is_wanted: impl Fn(&Value) -> bool) -> Result<BTreeSet<String>> {
    let reply = client.send("GET", &format!("{PREFIX}/openapi.json"), "").await?.to_string();
    let document: Value = serde_json::from_str(reply.split_once("\r\n\r\n").context("a body")?.1)?;
    let mut names = BTreeSet::new();
    for (path, item) in document["paths"].as_object().context("paths")? {
        let operations = item.as_object().context("operations")?.iter().filter(|(_, one)| is_wanted(one));
        names.extend(
            operations.map(|(method, _)| format!("{} {}", method.to_uppercase(), path.replace(PREFIX, ""))),
        );
    }
    Ok(names)
}

async fn check(is_bound: bool) -> Result<()> {
    let mut fixture = IsolationFixture::start().await?;
    let client = api_client(&fixture.lab, if is_bound { ACME } else { "" }, "caller").await?;
    let table = |target: &RequestTarget<'_>| table(target, if is_bound { target.tenant } else { ACME });
    let mut served = documented(&client, |_| true).await?;
    served.extend(routes_in(ROUTER).map(|name| name.replace(PREFIX, "")));
    check_coverage(&table(&fixture.acme_target()), &served)?;
    check_isolation(&mut fixture, table, async |case| send(&client, case, "").await).await?;
    fixture.lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_route_lets_a_tenants_token_change_or_see_another_tenant() -> Result<()> {
    Box::pin(check(true)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_route_leaves_the_tenant_that_a_cluster_wide_token_names() -> Result<()> {
    Box::pin(check(false)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_route_honours_or_refuses_a_dry_run() -> Result<()> {
    let fixture = IsolationFixture::start().await?;
    let client = api_client(&fixture.lab, "", "caller").await?;
    let has_dry_run = |operation: &Value| {
        operation["parameters"].as_array().is_some_and(|all| all.iter().any(|one| one["name"] == "dry_run"))
    };
    let mut supported = documented(&client, has_dry_run).await?;
    // This dry run is rejected, because the node is running.
    supported.remove(DECLARE_DEAD);
    // The issuer and the source have no URL.
    supported.remove(REFRESH_JWKS);
    supported.remove(REFRESH_CRL);
    let before = fixture.whole_state().await?;
    for mut case in
        table(&fixture.acme_target(), ACME).into_iter().filter(|case| !case.name.starts_with("GET"))
    {
        if case.expect == Refused {
            // Without a scope, these requests would succeed.
            case.request.tenant.clear();
        }
        for spelling in ["dry_run", "dry-run", "dryRun"] {
            let reply = send(&client, &case, &format!("{spelling}=true")).await?;
            ensure!(reply.is_ok == supported.contains(case.name), "{} with {spelling}: {reply}", case.name);
        }
        let after = fixture.whole_state().await?;
        ensure!(after == before, "{} changed something:\n{before}\n\n{after}", case.name);
    }
    fixture.lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn routes_for_sessions_messages_and_nodes_report_their_effect() -> Result<()> {
    let fixture = IsolationFixture::start().await?;
    let client = api_client(&fixture.lab, "", "caller").await?;
    let session = "/persistent-sessions/offline?tenant=acme&device=pump";
    let retained = "/retained?tenant=acme&filter=%23";
    let disconnect = ("/sessions/disconnect?tenant=acme", r#"{"client_id": "online"}"#);
    for (method, (path, body), pointer, expected) in [
        ("GET", (session, ""), "/items/0/client_id", json!("offline")),
        ("GET", ("/queues?tenant=acme", ""), "/tenants/0/tenant", json!("acme")),
        ("DELETE", (session, ""), "/session/device", json!("pump")),
        ("GET", (session, ""), "/items", json!([])),
        ("GET", ("/retained/by-publisher?tenant=acme&device=pump", ""), "/unrecorded", json!(1)),
        ("DELETE", ("/retained/by-publisher?tenant=acme&device=pump", ""), "/status", json!(409)),
        (
            "DELETE",
            ("/retained/by-publisher?tenant=acme&device=pump&skip_unrecorded=1", ""),
            "/messages",
            json!(0),
        ),
        (
            "DELETE",
            ("/retained/by-publisher?tenant=acme&unrecorded=true&topic=a", ""),
            "/field",
            json!("topic"),
        ),
        ("GET", ("/retained/by-publisher?device=pump&filter=a&limit=1", ""), "/items", json!([])),
        ("GET", ("/bridges?name=a", ""), "/field", json!("name")),
        ("PUT", ("/sso-mappings/a?scope=acme", r#"{"role": "auditor"}"#), "/field", json!("scope")),
        ("GET", ("/queues?tenant=acme&unknown=1", ""), "/tenants/0/tenant", json!("acme")),
        ("GET", (retained, ""), "/items/0/tenant", json!("acme")),
        ("DELETE", (retained, ""), "/messages", json!(1)),
        ("GET", (retained, ""), "/items", json!([])),
        ("POST", disconnect, "/items/0/sessions", json!(1)),
        ("POST", ("/rebalance?dry_run=true", "{}"), "/nodes/0/node", json!(2)),
        ("PUT", ("/nodes/2/drain", r#"{"over": "1h"}"#), "/name", json!("broker-1")),
        ("DELETE", ("/nodes/broker-1/drain", ""), "/name", json!("broker-1")),
        ("POST", ("/nodes/2/declare-dead", r#"{"name": "broker-1"}"#), "/status", json!(409)),
    ] {
        let reply = client.send(method, &format!("{PREFIX}{path}"), body).await?.to_string();
        let body: Value = serde_json::from_str(reply.split_once("\r\n\r\n").context("a body")?.1)?;
        ensure!(body.pointer(pointer) == Some(&expected), "{method} {path}: {body}");
    }
    fixture.lab.cluster.shutdown().await;
    Ok(())
}

/// Returns the status, the content type and the body.
fn parts(reply: &RawResponse) -> Result<(String, String, String)> {
    let reply = reply.to_string();
    let (head, body) = reply.split_once("\r\n\r\n").context("a body")?;
    let status = head.split(' ').nth(1).context("a status")?;
    let kind = head.lines().find_map(|line| line.strip_prefix("content-type: ")).context("a content type")?;
    Ok((status.to_owned(), kind.to_owned(), body.to_owned()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_route_follows_the_common_rules_and_its_description() -> Result<()> {
    const DESTRUCTIVE: [&str; 3] =
        ["DELETE /nodes/{node}", "PUT /replicas", "POST /cluster-authority/retire"];
    let fixture = IsolationFixture::start().await?;
    let client = api_client(&fixture.lab, "", "caller").await?;
    let mut document = Value::Null;
    let mut responses = Vec::new();
    for (number, mut case) in table(&fixture.acme_target(), ACME).into_iter().enumerate() {
        if case.expect == Refused && !DESTRUCTIVE.contains(&case.name) {
            case.request.tenant.clear();
        }
        let keyed = client.with_header(&format!("Idempotency-Key: {number}"));
        let first = send(&keyed, &case, "").await?;
        if case.name == "GET /openapi.json" {
            document = serde_json::from_str(&parts(&first)?.2)?;
            continue;
        }
        let mut replies = vec![first];
        if replies[0].is_ok && case.name.starts_with("POST") && case.name != "POST /jwt-check" {
            let again = send(&keyed, &case, "").await?;
            ensure!(again.to_string().contains(r#""repeated":true"#), "{}: {again}", case.name);
            replies.push(again);
        }
        if case.name.starts_with("GET") {
            let noticed = send(&client, &case, "xyzzy=1").await?;
            ensure!(noticed.to_string().contains("xyzzy"), "{}: {noticed}", case.name);
            replies.push(noticed);
        }
        for reply in replies {
            let (status, kind, body) = parts(&reply)?;
            responses.push(json!([case.name, status, kind, body]));
        }
    }
    let file = fixture.lab.directory().join("responses.json");
    std::fs::write(&file, json!({"document": document, "responses": responses}).to_string())?;
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/openapi.py");
    let done = run(installed("python/api-clients/bin/python")?, [script.into(), file]).await?;
    ensure!(done.code == 0, "{}", done.err);
    fixture.lab.cluster.shutdown().await;
    Ok(())
}
