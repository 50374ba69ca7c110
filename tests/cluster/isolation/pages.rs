//! Every route of the console.

use anyhow::{Context, Result, ensure};

use super::ExpectedOutcome::{Harmless, OwnOnly, Refused};
use super::fixture::{ACME, IsolationFixture, RIVAL, RequestTarget, administrator, browser};
use super::transport::{HttpClient, RawResponse, routes_in};
use super::{ExpectedOutcome, IsolationCase, check_coverage, check_isolation};

const ROUTER: &str = include_str!("../../../control-plane/web/src/console/mod.rs");

/// The path with its query, and the form.
type PageCase = IsolationCase<(String, String)>;

fn table(request_target: &RequestTarget<'_>) -> Vec<PageCase> {
    [
        pages(request_target),
        diagnostics(request_target),
        operations(request_target),
        changes(request_target),
        forms(request_target),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn page(name: &'static str, expect: ExpectedOutcome, target: &str, form: &str) -> PageCase {
    IsolationCase { name, expect, request: (target.to_owned(), form.to_owned()) }
}

fn pages(&RequestTarget { tenant, of, .. }: &RequestTarget<'_>) -> Vec<PageCase> {
    let get = |name, expect, target: &str| page(name, expect, target, "");
    let in_path = if tenant.is_empty() { ACME } else { tenant };
    let revision = of.cut_revision;
    vec![
        get("GET /", OwnOnly, "/"),
        get("GET /live/now", OwnOnly, "/live/now"),
        get("GET /sign-in", OwnOnly, "/sign-in"),
        get("GET /sso/start", Refused, "/sso/start"),
        get("GET /sso/callback", Refused, "/sso/callback"),
        get("GET /console.css", Harmless, "/console.css"),
        get("GET /console.js", Harmless, "/console.js"),
        get("GET /idiomorph.js", Harmless, "/idiomorph.js"),
        get("GET /", OwnOnly, &format!("/?tenant={tenant}")),
        get("GET /audit", OwnOnly, &format!("/audit?tenant={tenant}")),
        get("GET /tenants", Harmless, &format!("/tenants?tenant={tenant}")),
        get("GET /sessions", OwnOnly, &format!("/sessions?tenant={tenant}")),
        get("GET /devices", OwnOnly, &format!("/devices?tenant={tenant}&attention=approval")),
        get("GET /devices", OwnOnly, &format!("/devices?tenant={tenant}&attention=finding")),
        get("GET /find", OwnOnly, &format!("/find?q={in_path}/p")),
        get("GET /find", OwnOnly, "/find?q=online"),
        get("GET /find", Harmless, &format!("/find?q={}", of.registered.id)),
        get("GET /find", Harmless, &format!("/find?q={}", of.token_id)),
        get("GET /devices", OwnOnly, &format!("/devices?tenant={tenant}")),
        get("GET /devices/{tenant}/{name}", OwnOnly, &format!("/devices/{in_path}/pump")),
        // Live parts report errors within the stream.
        get("GET /live/devices/{tenant}/{name}", Harmless, &format!("/live/devices/{in_path}/pump")),
        get("GET /values/{tenant}/{name}", Harmless, &format!("/values/{in_path}/pump")),
        get("GET /live/values/{tenant}/{name}", Harmless, &format!("/live/values/{in_path}/pump")),
        get("GET /fences/{revision}", Harmless, &format!("/fences/{revision}")),
        get("GET /live/fences/{revision}", Harmless, &format!("/live/fences/{revision}")),
        get("GET /issue", Harmless, &format!("/issue?tenant={tenant}")),
        get("GET /credentials", OwnOnly, &format!("/credentials?tenant={tenant}")),
        get("GET /root/{tenant}/{authority}/ca.pem", OwnOnly, &format!("/root/{in_path}/factory/ca.pem")),
        get("GET /policies", OwnOnly, &format!("/policies?tenant={tenant}")),
        get("GET /nodes", Refused, "/nodes"),
        get("GET /audit", OwnOnly, "/audit"),
        get("GET /audit/verify", Refused, "/audit/verify"),
        get("GET /settings", OwnOnly, "/settings"),
        get("GET /settings/{key}", Harmless, "/settings/anonymous?value=allow"),
        get("GET /access", OwnOnly, "/access"),
    ]
}

fn diagnostics(&RequestTarget { tenant, .. }: &RequestTarget<'_>) -> Vec<PageCase> {
    let get = |name: &'static str, expect, query: &str| {
        page(name, expect, &format!("{}?tenant={tenant}&{query}", name.trim_start_matches("GET ")), "")
    };
    vec![
        get("GET /diagnosis", OwnOnly, "id=online"),
        get("GET /findings", OwnOnly, ""),
        get("GET /top-clients", OwnOnly, "by=reconnects"),
        // These show an error as part of the page or stream.
        get("GET /subscribers", Harmless, "topic=state"),
        get("GET /trace", Harmless, "by=device&target=pump"),
        get("GET /live/trace", Harmless, "by=device&target=pump"),
    ]
}

/// Clients and the policy editor.
fn operations(&RequestTarget { tenant, .. }: &RequestTarget<'_>) -> Vec<PageCase> {
    let draft = format!("tenant={tenant}&name=draft&text=allow+connect");
    let tested = format!("{draft}&clients=all&test=1&request=connect&device=pump");
    vec![
        page("GET /clients", OwnOnly, &format!("/clients?tenant={tenant}"), ""),
        page("GET /client", OwnOnly, &format!("/client?tenant={tenant}&id=online"), ""),
        page(
            "POST /client/disconnect",
            OwnOnly,
            &format!("/client/disconnect?tenant={tenant}&id=online"),
            "",
        ),
        // The preview shows an error as part of the page.
        page("POST /policy/preview", Harmless, "/policy/preview", &tested),
        page("POST /policy", OwnOnly, "/policy", &draft),
        page("GET /policy", OwnOnly, &format!("/policy?tenant={tenant}&name=draft"), ""),
        page("GET /policy", OwnOnly, &format!("/policy?tenant={tenant}&name=draft&removal=delete"), ""),
    ]
}

fn changes(&RequestTarget { tenant, of, .. }: &RequestTarget<'_>) -> Vec<PageCase> {
    let targets = [
        ("certificate", of.registered.id.as_str(), OwnOnly),
        ("token", &of.token_id, OwnOnly),
        ("password", "user", OwnOnly),
        ("label", "site%3Dnorth", OwnOnly),
        ("device", "pump", OwnOnly),
        ("authority", "factory", OwnOnly),
        ("tenant", RIVAL, Refused),
    ];
    let both = |(kind, name, expect): (&str, &str, ExpectedOutcome)| {
        let target = format!("/change?transition=suspend&kind={kind}&tenant={tenant}&name={name}");
        // The preview shows an error as part of the page.
        [page("GET /change", Harmless, &target, ""), page("POST /change", expect, &target, "comment=x")]
    };
    targets.into_iter().flat_map(both).collect()
}

fn forms(&RequestTarget { tenant, of, fresh, .. }: &RequestTarget<'_>) -> Vec<PageCase> {
    let remove = |name: &str| format!("/access/{name}/remove?tenant={tenant}");
    let resume = format!("/change?transition=reactivate&kind=authority&tenant={tenant}&name=factory");
    vec![
        page("POST /change", OwnOnly, &resume, "comment=x"),
        page("POST /issue", OwnOnly, "/issue", &format!("tenant={tenant}&device={fresh}")),
        page("POST /settings", Refused, "/settings", "key=anonymous&value=allow"),
        page("POST /access", OwnOnly, "/access", &format!("name=r-ci&role=auditor&tenant={tenant}")),
        page("POST /access/{name}/remove", OwnOnly, &remove(&of.api_token), ""),
        page("POST /access/{name}/remove", OwnOnly, &remove("ci"), ""),
        page(
            "POST /settings",
            Harmless,
            &format!("/settings?tenant={tenant}"),
            "key=presence_address&value=off",
        ),
        page("POST /tenants", Refused, "/tenants", &format!("name={fresh}")),
        // The page lists the sessions that it could not remove.
        page(
            "POST /sessions/remove",
            Harmless,
            &format!("/sessions/remove?tenant={tenant}"),
            "session=0/pump/offline",
        ),
        page(
            "POST /sessions/remove",
            Harmless,
            &format!("/sessions/remove?tenant={tenant}"),
            "session=0/pump/offline&confirmed=true",
        ),
        page("POST /sign-in", Refused, "/sign-in", "link=unknown.1"),
        page("POST /sign-out", OwnOnly, "/sign-out", ""),
    ]
}

async fn send(
    client: &HttpClient,
    IsolationCase { name, request: (target, form), .. }: &PageCase,
) -> Result<RawResponse> {
    client.send(name.split(' ').next().context("a method")?, target, form).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_page_lets_a_tenants_administrator_change_or_see_another_tenant() -> Result<()> {
    let mut fixture = IsolationFixture::start().await?;
    check_coverage(&table(&fixture.acme_target()), &routes_in(ROUTER).collect())?;
    let client = browser(&fixture.lab, administrator(&fixture.lab, ACME, "olga").await?).await?;
    Box::pin(check_isolation(&mut fixture, table, async |case| send(&client, case).await)).await?;
    fixture.lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn previews_change_nothing_and_a_change_stays_in_the_tenant_it_names() -> Result<()> {
    let fixture = IsolationFixture::start().await?;
    let client = browser(&fixture.lab, fixture.lab.channel(0)?).await?;
    let before = fixture.whole_state().await?;
    let all = table(&RequestTarget { tenant: ACME, ..fixture.acme_target() });
    for case in all
        .iter()
        .filter(|case| matches!(case.name, "GET /change" | "POST /policy/preview" | "GET /settings/{key}"))
    {
        let reply = send(&client, case).await?;
        ensure!(reply.is_ok && fixture.whole_state().await? == before, "{case:?}: {reply}");
    }
    let before = fixture.state_outside_acme().await?;
    let target =
        format!("/change?transition=suspend&kind=token&tenant={ACME}&name={}", fixture.rival.token_id);
    let reply = client.send("POST", &target, "comment=x").await?;
    ensure!(!reply.is_ok && fixture.state_outside_acme().await? == before, "{reply}");
    fixture.lab.cluster.shutdown().await;
    Ok(())
}
