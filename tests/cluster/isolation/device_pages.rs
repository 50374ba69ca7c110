//! The console routes that set up devices and their credentials.

use anyhow::{Context, Result};

use super::ExpectedOutcome::{Harmless, OwnOnly, Refused};
use super::fixture::{ACME, IsolationFixture, RequestTarget, administrator, browser};
use super::transport::routes_in;
use super::{IsolationCase, check_coverage, check_isolation};

const ROUTER: &str = include_str!("../../../control-plane/web/src/console/device_routes.rs");

type PageCase = IsolationCase<(String, String)>;

fn table(&RequestTarget { tenant, of, fresh, spare }: &RequestTarget<'_>) -> Vec<PageCase> {
    let case =
        |name, expect, target, form: &str| IsolationCase { name, expect, request: (target, form.to_owned()) };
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
        case("POST /accept-tokens", Refused, of_tenant("accept-tokens"), ""),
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
    let routes = routes_in(ROUTER).chain(["GET /find".to_owned()]).collect();
    check_coverage(&table(&fixture.acme_target()), &routes)?;
    let client = browser(&fixture.lab, administrator(&fixture.lab, ACME, "olga").await?).await?;
    let send = async |IsolationCase { name, request: (target, form), .. }: &PageCase| {
        client.send(name.split(' ').next().context("a method")?, target, form).await
    };
    Box::pin(check_isolation(&mut fixture, table, send)).await?;
    fixture.lab.cluster.shutdown().await;
    Ok(())
}
