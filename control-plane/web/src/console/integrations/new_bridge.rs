//! Creates a bridge, and leads to its live status.

use axum::http::HeaderMap;
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::{Html, html};
use revoq_api::AdminAction;
use revoq_proto::v1;
use serde::Deserialize;

use super::given;
use crate::console::layout::MenuItem;
use crate::console::response::{ConsoleFormExtractor, HtmlResult};
use crate::console::signed_in::ConsoleSession;
use crate::console::{Problem, device_form, link, parts, prerequisites, remedy};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct BridgeForm {
    name: String,
    url: String,
    /// Topic filters, one per line.
    outbound: String,
    inbound: String,
    local_prefix: String,
    remote_prefix: String,
    protocol: String,
    client_id: String,
    username: String,
    password: String,
    ca: String,
    certificate: String,
    key: String,
}

impl BridgeForm {
    fn rules(&self) -> Vec<v1::BridgeRule> {
        let outbound = self.outbound.lines().filter_map(given).map(|filter| ("out", filter));
        let inbound = self.inbound.lines().filter_map(given).map(|filter| ("in", filter));
        let rules = outbound.chain(inbound).map(|(direction, filter)| v1::BridgeRule {
            direction: direction.to_owned(),
            filter,
            qos: 1,
            local_prefix: self.local_prefix.trim().to_owned(),
            remote_prefix: self.remote_prefix.trim().to_owned(),
        });
        rules.collect()
    }
}

pub(super) async fn page(browser: ConsoleSession) -> HtmlResult {
    browser.require(AdminAction::CreateBridge)?;
    let tenant = browser.tenant(browser.selection());
    let own = link::in_tenant("/new-bridge", &tenant);
    let content = html! {
        p { "A bridge exchanges messages between tenant " (tenant) " and another MQTT broker, its peer." }
        (prerequisites::for_forwarding(&browser, &tenant, &own).await?)
        form .tall method="post" action=(own) data-part="result" data-once {
            label { "Name" input name="name" required maxlength="64" autocomplete="off"; }
            label { "URL of the peer" input name="url" required placeholder="mqtts://broker.example.com:8883" spellcheck="false"; }
            (text_area("Send these topic filters, one per line", "outbound", "sensors/#"))
            (text_area("Receive these topic filters, one per line", "inbound", "commands/#"))
            label { "Username (optional)" input name="username" autocomplete="off"; }
            label { "Password (optional)" input type="password" name="password" autocomplete="new-password"; }
            details {
                summary { "Prefixes and protocol" }
                label { "Topic prefix here" input name="local_prefix" spellcheck="false"; }
                label { "Topic prefix at the peer" input name="remote_prefix" placeholder="site-7/" spellcheck="false"; }
                label { "MQTT version" select name="protocol" { (parts::options([("5", "5.0"), ("3.1.1", "3.1.1")], "5")) } }
                label { "Client identifier" input name="client_id" spellcheck="false"; }
            }
            details {
                summary { "TLS certificates" }
                (text_area("CA certificates that verify the peer (PEM)", "ca", "-----BEGIN CERTIFICATE-----"))
                (text_area("Client certificate (PEM)", "certificate", "-----BEGIN CERTIFICATE-----"))
                (text_area("Its private key (PEM)", "key", "Not encrypted"))
            }
            (parts::submit("Create bridge", false, &link::in_tenant("/bridges", &tenant)))
        }
        (parts::result())
    };
    browser.page(MenuItem::Bridges, "Create a bridge", content)
}

fn text_area(label: &str, name: &str, example: &str) -> Html {
    html! { label { (label) textarea name=(name) rows="2" placeholder=(example) spellcheck="false" autocomplete="off" {} } }
}

pub(super) async fn create(
    browser: ConsoleSession,
    headers: HeaderMap,
    ConsoleFormExtractor(form): ConsoleFormExtractor<BridgeForm>,
) -> Result<Response, Problem> {
    let tenant = browser.tenant(browser.selection());
    let rules = form.rules();
    if rules.is_empty() {
        return Err(Problem::invalid("Enter a topic filter to send or to receive."));
    }
    let status = link::named("/bridge", &tenant, form.name.trim());
    let request = v1::ConfigureBridgeRequest {
        tenant: tenant.clone(),
        name: form.name.trim().to_owned(),
        url: given(&form.url),
        rules,
        device: None,
        protocol: given(&form.protocol),
        client_id: given(&form.client_id),
        username: given(&form.username),
        password: Some(form.password).filter(|password| !password.is_empty()),
        certificate: given(&form.certificate),
        key: given(&form.key),
        ca: given(&form.ca),
        ..Default::default()
    };
    let done = browser.api().create_bridge(browser.caller(), request).await?;
    if done.warnings.is_empty() {
        return Ok(Redirect::to(&status).into_response());
    }
    // A redirect would lose the warnings.
    let content = html! {
        h2 { "Bridge " a href=(status) { (form.name.trim()) } }
        (remedy::warnings(&browser, &tenant, &done.warnings))
        div data-live={ "/live" (status) } {}
    };
    Ok(device_form::result_in(&browser, &headers, MenuItem::Bridges, "Bridge created", content)?
        .into_response())
}
