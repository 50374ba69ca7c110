//! Shows how to connect with a credential that was just created.

mod command;
mod message;

use maud::{Html, html};
use revoq_api::ApiError;
use revoq_credentials::settings::table::TOPIC_TOKEN;
use revoq_credentials::{TenantName, pem};
use revoq_proto::v1;

use super::signed_in::ConsoleSession;
use super::{Problem, link, parts, prerequisites};
pub(super) use command::ClientCredential;
use command::{TestMessage, UNKNOWN_HOST};

const KAA_PATTERN: &str = "kp1/+/+/{token}/#";

/// Renders the link that downloads the cluster's root certificate.
pub(super) async fn root_download(browser: &ConsoleSession) -> Result<Html, Problem> {
    let root = browser.api().cluster_root(browser.caller(), v1::ClusterRootRequest {}).await?;
    Ok(parts::download("ca.pem", pem::encode(pem::CERTIFICATE, &root.certificate).as_bytes()))
}

/// Renders the instructions. It cannot fail, because the response also holds the only copy of a secret.
pub(super) async fn instructions(
    browser: &ConsoleSession,
    tenant: &str,
    device: &str,
    credential: ClientCredential<'_>,
    revision: u64,
) -> Html {
    let (pending, commands) = tokio::join!(
        prerequisites::await_fence(browser, revision),
        commands(browser, tenant, device, credential)
    );
    html! {
        section {
            h2 { "Send a test message" }
            (pending)
            p {
                "To watch the message arrive, open "
                a href=(link::about_device("values", tenant, device)) target="_blank" { "Live data" }
                " in a new tab. Then run this command in the directory with the downloaded files:"
            }
            @match commands {
                Ok(commands) => (commands),
                Err(error) => p .warning { "The command is not available: " (error.message()) "." },
            }
        }
    }
}

async fn commands(
    browser: &ConsoleSession,
    tenant: &str,
    device: &str,
    credential: ClientCredential<'_>,
) -> Result<Html, ApiError> {
    let listeners = browser.api().listeners(&browser.caller(), &tenant.parse()?).await?;
    let (message, is_allowed) = message::find(browser, tenant, device).await?;
    let default = v1::MqttListener { port: 8883, tls: true, issued_by_cluster: true, ..Default::default() };
    let reported = command::select(listeners.iter(), credential);
    let listener = reported.unwrap_or(&default);
    // A listener for several tenants needs the tenant in the username.
    let qualified;
    let credential = match credential {
        ClientCredential::Password { username, password }
            if listener.tenant.is_empty() && tenant != TenantName::default().as_str() =>
        {
            qualified = format!("{tenant}/{username}");
            ClientCredential::Password { username: &qualified, password }
        }
        other => other,
    };
    let setting = browser.broker_settings().await?.topic_token.map(|pattern| pattern.to_string());
    Ok(html! {
        div #connect { (parts::command(&command::publish(listener, Some(credential), &message))) }
        @if reported.is_none() { p .warning { "No broker node has reported a listener for MQTT over TLS." } }
        @if !is_allowed {
            p .warning {
                "The tenant's " a href=(link::with("/policies", &[("tenant", tenant)])) target="_blank" { "policies" }
                " do not allow this device to send this message."
            }
        }
        (notes(listener))
        @if let ClientCredential::Token(token) = credential {
            (token_in_topic(browser, &listeners, listener, setting.as_deref(), token, message.client_id))
        }
    })
}

/// Renders the parts of the command that the user may have to adapt.
fn notes(listener: &v1::MqttListener) -> Html {
    html! {
        @if listener.host.is_empty() { p .warning { "Replace " code { (UNKNOWN_HOST) } " with a name in the broker's server certificate." } }
        @if !listener.tls { p .warning { "This listener is not encrypted, so the token can be read on the network." } }
        @else if !listener.issued_by_cluster {
            p {
                "The broker has its own server certificate, which " code { "ca.pem" } " does not verify. If your system "
                "does not trust its CA, add " code { "--cafile" } " with that CA's certificate."
            }
        }
        @if listener.proxy_protocol { p .warning { "This listener accepts only connections from your proxy. Use the proxy's port." } }
        @else { p .hint { "The port is the broker node's own. A load balancer or container may publish a different one." } }
    }
}

/// `usual` is the listener for a token in the username. `setting` is the cluster's pattern.
fn token_in_topic(
    browser: &ConsoleSession,
    listeners: &[v1::MqttListener],
    usual: &v1::MqttListener,
    setting: Option<&str>,
    token: &str,
    client_id: String,
) -> Html {
    let dedicated = listeners.iter().filter(|listener| setting.is_none() && !listener.topic_token.is_empty());
    let listener = command::select(dedicated, ClientCredential::Token(token)).unwrap_or(usual);
    let current = Some(listener.topic_token.as_str()).filter(|own| !own.is_empty()).or(setting);
    let pattern = current.unwrap_or(KAA_PATTERN);
    let topic = command::topic_matching(pattern).replace("{token}", token);
    html! {
        details #token-in-topic {
            summary { "Send the token in the topic, as Kaa clients do" }
            @if current.is_some() {
                p { "Port " (listener.port) " reads the token from topics that match " code { (pattern) } ":" }
            } @else if browser.may_set(TOPIC_TOKEN.key) {
                // A new tab keeps the only copy of the token on the screen.
                p .warning {
                    "First "
                    a href=(link::with("/settings/topic_token", &[("value", pattern)])) target="_blank" { "accept tokens in topics" }
                    " that match " code { (pattern) } "."
                }
            } @else {
                p .warning { "First ask a cluster administrator to set " code { (TOPIC_TOKEN.key) " = " (pattern) } "." }
            }
            (parts::command(&command::publish(listener, None, &TestMessage { client_id, topic })))
        }
    }
}
