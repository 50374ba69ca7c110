//! The console routes that set up devices, their credentials and integrations.

use anyhow::{Context, Result};

use super::ExpectedOutcome::{Harmless, OwnOnly};
use super::fixture::{ACME, IsolationFixture, RequestTarget, WEBHOOK_URL, administrator, browser, peer_url};
use super::transport::routes_in;
use super::{ExpectedOutcome, IsolationCase, check_coverage, check_isolation};

const ROUTER: &str = include_str!("../../../control-plane/web/src/console/device_routes.rs");
const INTEGRATIONS: &str = include_str!("../../../control-plane/web/src/console/integrations/mod.rs");

type PageCase = IsolationCase<(String, String)>;

fn table(target: &RequestTarget<'_>) -> Vec<PageCase> {
    [devices(target), authorities(target), integrations(target)].into_iter().flatten().collect()
}

fn case(name: &'static str, expect: ExpectedOutcome, target: String, form: &str) -> PageCase {
    IsolationCase { name, expect, request: (target, form.to_owned()) }
}

/// A case whose query has the tenant, and the name of an object.
fn named(route: &'static str, expect: ExpectedOutcome, tenant: &str, name: &str, form: &str) -> PageCase {
    let path = route.split_once(' ').map_or("", |(_, path)| path);
    case(route, expect, format!("{path}?tenant={tenant}&name={name}"), form)
}

fn authorities(&RequestTarget { tenant, of, fresh, spare }: &RequestTarget<'_>) -> Vec<PageCase> {
    let case = |route, expect, form: &str| named(route, expect, tenant, "factory", form);
    let pasted = |pem: &str| format!("pasted={}", pem.replace('+', "%2B"));
    let crl = format!("name=factory&{}", pasted(&of.credentials.crl_pem));
    vec![
        case("GET /import", Harmless, ""),
        case("POST /import", Harmless, &pasted(&spare.leaf_pem)),
        case("POST /import", Harmless, &format!("confirmed=true&{}", pasted(&spare.leaf_pem))),
        case("GET /trust", Harmless, ""),
        case(
            "POST /trust",
            OwnOnly,
            &format!("name={fresh}&registration=required&{}", pasted(&spare.authority_pem)),
        ),
        case("GET /registration", OwnOnly, ""),
        named("POST /registration", OwnOnly, tenant, fresh, "registration=on-approval"),
        case("GET /crl", Harmless, ""),
        case("POST /crl", OwnOnly, &crl),
        case("POST /crl", OwnOnly, &format!("confirmed=true&{crl}")),
    ]
}

fn integrations(&RequestTarget { tenant, fresh, .. }: &RequestTarget<'_>) -> Vec<PageCase> {
    let case = |route, expect, name, form: &str| named(route, expect, tenant, name, form);
    vec![
        case("GET /webhooks", OwnOnly, "", ""),
        case("GET /webhook", OwnOnly, "hook", ""),
        case("GET /live/webhook", Harmless, "hook", ""),
        case("GET /new-webhook", OwnOnly, "", ""),
        case("POST /new-webhook", OwnOnly, "", &format!("name={fresh}&filter=unused&url={WEBHOOK_URL}")),
        case("POST /webhook/test", OwnOnly, "", "topic=state"),
        case("POST /webhook/delete", OwnOnly, "hook", ""),
        case("GET /bridges", OwnOnly, "", ""),
        case("GET /bridge", OwnOnly, "link", ""),
        case("GET /live/bridge", Harmless, "link", ""),
        case("GET /new-bridge", OwnOnly, "", ""),
        case("POST /new-bridge", OwnOnly, "", &format!("name={fresh}&outbound=unused&url={}", peer_url())),
        case("POST /bridge/delete", OwnOnly, "link", ""),
        case("GET /jwt-issuers", OwnOnly, "", ""),
        case("GET /jwt-issuer", Harmless, "idp", ""),
    ]
}

fn devices(&RequestTarget { tenant, of, fresh, spare }: &RequestTarget<'_>) -> Vec<PageCase> {
    let of_pump = |page: &str| format!("/{page}/{}/pump", if tenant.is_empty() { ACME } else { tenant });
    let of_tenant = |page: &str| format!("/{page}?tenant={tenant}");
    let certificate = format!("certificate={}", spare.leaf_pem.replace('+', "%2B"));
    let selection = |verb: &str| format!("tenant={tenant}&device=pump&verb={verb}&label=kind%3Dspare");
    vec![
        case("GET /selection", Harmless, format!("/selection?{}", selection("Approve")), ""),
        case("POST /selection", Harmless, "/selection".to_owned(), &selection("Suspend")),
        case("POST /selection", Harmless, "/selection".to_owned(), &selection("Label")),
        case("POST /selection/apply", Harmless, "/selection/apply".to_owned(), &selection("Label")),
        case("POST /selection/apply", Harmless, "/selection/apply".to_owned(), &selection("Approve")),
        case("POST /selection/apply", Harmless, "/selection/apply".to_owned(), &selection("Suspend")),
        case("POST /selection/apply", Harmless, "/selection/apply".to_owned(), &selection("Reactivate")),
        case("POST /undo", Harmless, "/undo".to_owned(), &format!("tenant={tenant}&revision=1&comment=")),
        case("GET /new-device", Harmless, of_tenant("new-device"), ""),
        case("POST /new-device", OwnOnly, of_tenant("new-device"), &format!("tenant={tenant}&name={fresh}")),
        case("GET /labels/{tenant}/{name}", OwnOnly, of_pump("labels"), ""),
        case("POST /labels/{tenant}/{name}", OwnOnly, of_pump("labels"), "before=&labels=spare"),
        case("GET /token/{tenant}/{name}", OwnOnly, of_pump("token"), ""),
        case(
            "POST /token/{tenant}/{name}",
            OwnOnly,
            of_pump("token"),
            &format!("token={}", spare.token_text),
        ),
        case("GET /password/{tenant}/{name}", OwnOnly, of_pump("password"), ""),
        case("POST /password/{tenant}/{name}", OwnOnly, of_pump("password"), "username=another"),
        case("POST /dismiss/{tenant}/{name}", OwnOnly, of_pump("dismiss"), "kind=flapping&extent=now"),
        case("GET /register", Harmless, of_tenant("register"), ""),
        case("GET /register/{tenant}/{name}", OwnOnly, of_pump("register"), ""),
        case("POST /register/{tenant}/{name}", OwnOnly, of_pump("register"), &certificate),
        case("GET /authorities", OwnOnly, of_tenant("authorities"), ""),
        case("GET /expiring", OwnOnly, of_tenant("expiring") + "&days=36500", ""),
        // Both tenants have a certificate with this serial number.
        case("GET /find", Harmless, format!("/find?q={tenant}/07"), ""),
        case("GET /find", Harmless, format!("/find?q={}", &of.registered.id[..8]), ""),
        case("GET /find", Harmless, format!("/find?q={}", &of.token_id[..8]), ""),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_device_page_changes_or_reveals_another_tenant() -> Result<()> {
    let mut fixture = IsolationFixture::start().await?;
    let routes = routes_in(ROUTER).chain(routes_in(INTEGRATIONS)).chain(["GET /find".to_owned()]).collect();
    check_coverage(&table(&fixture.acme_target()), &routes)?;
    let client = browser(&fixture.lab, administrator(&fixture.lab, ACME, "olga").await?).await?;
    let send = async |IsolationCase { name, request: (target, form), .. }: &PageCase| {
        client.send(name.split(' ').next().context("a method")?, target, form).await
    };
    Box::pin(check_isolation(&mut fixture, table, send)).await?;
    fixture.lab.cluster.shutdown().await;
    Ok(())
}
