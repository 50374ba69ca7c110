//! The console routes that follow, publish, browse and delete messages.

use anyhow::{Context, Result};

use super::ExpectedOutcome::{Harmless, OwnOnly};
use super::fixture::{ACME, IsolationFixture, RIVAL, RequestTarget, administrator, browser};
use super::transport::routes_in;
use super::{IsolationCase, check_coverage, check_isolation};

const ROUTER: &str = include_str!("../../../control-plane/web/src/console/messages/mod.rs");

type PageCase = IsolationCase<(String, String)>;

fn table(&RequestTarget { tenant, .. }: &RequestTarget<'_>) -> Vec<PageCase> {
    // The values are sent as both the query and the form.
    let case = |name: &'static str, expect, values: &str| {
        let path = name.split(' ').next_back().unwrap_or_default();
        let values = format!("tenant={tenant}&{values}");
        let form = if name.starts_with("POST") { values.clone() } else { String::new() };
        IsolationCase { name, expect, request: (format!("{path}?{values}"), form) }
    };
    let topic = if tenant == RIVAL { "topic=state/covert" } else { "topic=state/own" };
    vec![
        case("GET /messages.css", Harmless, ""),
        case("GET /messages.js", Harmless, ""),
        // These show an error as part of the page or stream.
        case("GET /messages", Harmless, "device=pump"),
        case("GET /live/messages", Harmless, "filter=%23"),
        case("GET /live/messages", Harmless, "device=pump"),
        case("GET /publish", Harmless, "device=pump"),
        case("POST /publish", OwnOnly, "topic=state/new&payload=1&qos=1&retain=true"),
        case("GET /retained", OwnOnly, ""),
        case("GET /retained/topics", OwnOnly, ""),
        case("GET /retained/message", OwnOnly, topic),
        case("GET /retained/delete", OwnOnly, "filter=%23"),
        case("POST /retained/delete", OwnOnly, topic),
        case("POST /retained/delete", OwnOnly, "filter=%23"),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_message_page_changes_or_reveals_another_tenant() -> Result<()> {
    let mut fixture = IsolationFixture::start().await?;
    check_coverage(&table(&fixture.acme_target()), &routes_in(ROUTER).collect())?;
    let client = browser(&fixture.lab, administrator(&fixture.lab, ACME, "olga").await?).await?;
    let send = async |IsolationCase { name, request: (target, form), .. }: &PageCase| {
        client.send(name.split(' ').next().context("a method")?, target, form).await
    };
    Box::pin(check_isolation(&mut fixture, table, send)).await?;
    fixture.lab.cluster.shutdown().await;
    Ok(())
}
