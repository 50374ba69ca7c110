//! Replaces the `revoqctl` commands in our advice with the pages that do the same.
//!
//! A command stays only if the console has no such page. The page's name is a link if the viewer may use it.

use maud::{Html, html};
use revoq_api::AdminAction;
use revoq_api::view::printable;
use revoq_proto::v1;

use super::change::CredentialTransitionKind::Reactivate;
use super::change::TransitionTargetKind;
use super::signed_in::ConsoleSession;
use super::{link, selection, times};

/// Explains a flag that no page needs.
const TENANT_FLAG_NOTE: &str = ", with --tenant for this tenant only";

/// A page that replaces a command.
struct Page {
    name: &'static str,
    url: String,
    action: AdminAction,
    /// The key of the setting that the page changes, if any.
    setting: Option<String>,
}

fn page(name: &'static str, url: String, action: AdminAction) -> Page {
    Page { name, url, action, setting: None }
}

/// Renders advice about a client. Its `device` is empty if the advice concerns no single device.
pub(super) fn advice(browser: &ConsoleSession, client: &v1::ClientName, text: &str) -> Html {
    render(text, client, &|page| {
        browser.may(page.action) && page.setting.as_ref().is_none_or(|key| browser.may_set(key))
    })
}

/// Renders advice that concerns no single device.
pub(super) fn in_selected_tenant(browser: &ConsoleSession, text: &str) -> Html {
    advice(browser, &v1::ClientName { tenant: browser.selection().to_owned(), ..Default::default() }, text)
}

/// Renders a message for an unknown viewer.
pub(super) fn without_links(text: &str) -> Html {
    render(text, &v1::ClientName::default(), &|_| false)
}

/// Renders the warnings of an operation in a tenant, one paragraph each.
pub(super) fn warnings(browser: &ConsoleSession, tenant: &str, warnings: &[String]) -> Html {
    let client = v1::ClientName { tenant: tenant.to_owned(), ..Default::default() };
    html! { @for warning in warnings { p .warning { "Warning: " (advice(browser, &client, warning)) "." } } }
}

fn render(text: &str, client: &v1::ClientName, may_open: &dyn Fn(&Page) -> bool) -> Html {
    // A message can quote a client identifier or a topic.
    let text = Vec::from_iter(text.replace(TENANT_FLAG_NOTE, "").lines().map(printable)).join("\n");
    let parts: Vec<_> = text.split('`').collect();
    html! {
        @for pair in parts.chunks(2) {
            @if let Some(page) = pair.get(1).and_then(|span| page_for(client, span)) {
                (lead_in(pair[0]))
                @if may_open(&page) { a href=(page.url) { (page.name) } } @else { (page.name) }
            } @else {
                (times::in_text(pair[0]))
                @if let Some(span) = pair.get(1) { code { (span) } }
            }
        }
    }
}

/// Rewords the text before a command, so that the name of a page can follow.
fn lead_in(before: &str) -> Html {
    let verbs = [("run ", "open "), ("Run ", "Open "), (" with ", " on ")];
    let reworded =
        verbs.into_iter().find_map(|(old, new)| Some(format!("{}{new}", before.strip_suffix(old)?)));
    let article = if before.is_empty() || before.ends_with(". ") { "The " } else { "the " };
    html! { (times::in_text(reworded.as_deref().unwrap_or(before))) (article) }
}

fn page_for(client: &v1::ClientName, command: &str) -> Option<Page> {
    let command = command.strip_prefix("revoqctl ")?;
    let (command, named) = command.rsplit_once(" --tenant ").unwrap_or((command, ""));
    // Advice for several tenants has a placeholder.
    let named = if named == "NAME" { "" } else { named };
    let tenant = if named.is_empty() { &client.tenant } else { named };
    let words: Vec<_> = command.split(' ').collect();
    if let ["setting", verb @ ("set" | "add"), key, value] = words[..] {
        let preview = format!("/settings/{}", link::escaped(key));
        let (name, url) = match verb {
            "set" => {
                ("preview of that setting", link::with(&preview, &[("value", value), ("tenant", named)]))
            }
            _ if key == "outbound_allow" => {
                ("settings page, under outbound_allow", format!("/settings#{key}"))
            }
            _ => return None,
        };
        return Some(Page { name, url, action: AdminAction::SetSetting, setting: Some(key.to_owned()) });
    }
    device_page(tenant, &client.device, &words).or_else(|| tenant_page(tenant, &words))
}

fn device_page(tenant: &str, device: &str, words: &[&str]) -> Option<Page> {
    use AdminAction::{ChangeSuspensions, RegisterCertificate, SetPassword, ShowDevice, Trace, Transition};
    let about = |path| link::about_device(path, tenant, device);
    let reactivation = |kind: TransitionTargetKind, name| {
        page("reactivation page", kind.preview_url(Reactivate, tenant, name), Transition)
    };
    Some(match *words {
        ["certificate", "reactivate", id] => reactivation(TransitionTargetKind::Certificate, id),
        ["device", "reactivate", "--undo", revision] => {
            let url = link::in_tenant(&format!("/fences/{}", link::escaped(revision)), tenant);
            page("page of that change", url, ChangeSuspensions)
        }
        // The device may have been deleted, so its own pages may not exist.
        ["certificate", "register", ..] => {
            let url = link::with("/register", &[("tenant", tenant), ("device", device)]);
            page("registration page", url, RegisterCertificate)
        }
        _ if device.is_empty() => return None,
        ["device", "reactivate", ..] => reactivation(TransitionTargetKind::Device, device),
        ["device", "show", ..] => page("list of credentials", about("devices") + "#credentials", ShowDevice),
        ["device", "trace", ..] => page("live trace", link::trace(tenant, "device", device), Trace),
        ["certificate", "approve", _] => {
            page("approval page", selection::approval_url(tenant, device), Transition)
        }
        ["password", "set", ..] => page("password page", about("password"), SetPassword),
        _ => return None,
    })
}

fn tenant_page(tenant: &str, words: &[&str]) -> Option<Page> {
    use AdminAction::{CreateDevice, ImportCrl, ListAudit, ListDevices, ShowCluster, Trace, TrustAuthority};
    let list = |name, path| page(name, link::in_tenant(path, tenant), ListDevices);
    Some(match *words {
        ["audit", "list", ..] => page("audit log", "/audit".to_owned(), ListAudit),
        ["cluster", "status" | "nodes"] => page("status of the nodes", "/nodes".to_owned(), ShowCluster),
        ["session", "refused"] => page("overview", "/".to_owned(), ListDevices),
        ["session", "queues", ..] => {
            page("largest queues", link::in_tenant("/clients", tenant) + "#queues", ListDevices)
        }
        ["policy", "list" | "explain" | "apply" | "attach" | "detach", ..] => {
            list("policy page", "/policies")
        }
        ["bridge", "show", name] => page("bridge's page", link::named("/bridge", tenant, name), ListDevices),
        ["bridge", "show" | "delete", ..] => list("list of bridges", "/bridges"),
        ["webhook", "show" | "delete", ..] => list("list of webhooks", "/webhooks"),
        ["device", "findings"] => list("list of findings", "/findings"),
        ["device", "trace", ..] => page("live trace", link::in_tenant("/trace", tenant), Trace),
        ["device", "create", ..] => {
            page("page that creates a device", link::in_tenant("/new-device", tenant), CreateDevice)
        }
        ["device", "show" | "delete" | "label" | "reactivate", ..]
        | ["password", "set", ..]
        | ["token", "list"] => list("device's page", "/devices"),
        ["certificate", "approve", ..] => {
            page("list of devices that await approval", selection::awaiting_url(tenant), ListDevices)
        }
        ["certificate", "list", "--needs-renewal"] => list("expiring certificates", "/expiring"),
        ["certificate", "explain", id] if id != "FILE" => list("list of authorities", "/authorities"),
        ["authority", "list" | "registration", ..] | ["crl", "status"] => {
            list("list of authorities", "/authorities")
        }
        ["authority", "trust", ..] => {
            page("page that trusts a CA", link::in_tenant("/trust", tenant), TrustAuthority)
        }
        ["crl", "import" | "follow", ..] => {
            page("page that adds a CRL", link::in_tenant("/crl", tenant), ImportCrl)
        }
        ["access" | "api-token", "create"] => list("page of API tokens", "/access"),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_with_a_page_become_its_name_and_other_spans_stay_text() {
        let text =
            "`revoqctl audit list` shows who. Run `revoqctl crl status --tenant acme`, or `revoqctl <b>`.";
        let shown = render(text, &v1::ClientName::default(), &|page| page.action != AdminAction::ListAudit);
        let link = "<a href=\"/authorities?tenant=acme\">list of authorities</a>";
        let expected =
            format!("The audit log shows who. Open the {link}, or <code>revoqctl &lt;b&gt;</code>.");
        assert_eq!(shown.into_string(), expected);
    }

    #[test]
    fn a_placeholder_is_not_part_of_a_link() {
        let shown =
            render("run `revoqctl policy apply own-topics --tenant NAME`", &Default::default(), &|_| true);
        assert_eq!(shown.into_string(), "open the <a href=\"/policies\">policy page</a>");
    }
}
