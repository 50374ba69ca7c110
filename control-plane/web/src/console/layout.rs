//! The layout that all pages share.

use maud::{DOCTYPE, Html, html};
use revoq_api::AdminAction;

use super::response::{HtmlResult, html_response};
use super::signed_in::ConsoleSession;
use super::{parts, tenant_switcher};

/// The pages in the menu.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MenuItem {
    Overview,
    Devices,
    Clients,
    OfflineSessions,
    TopClients,
    Findings,
    Trace,
    LiveMessages,
    Retained,
    Subscribers,
    Credentials,
    Authorities,
    JwtIssuers,
    Webhooks,
    Bridges,
    Nodes,
    Audit,
    Policies,
    Settings,
    ApiTokens,
    Tenants,
    /// Belongs to no group.
    Error,
}

/// A page with its path and name.
type MenuEntry = (MenuItem, &'static str, &'static str);

/// The groups of pages. Each group links to its first page, which every role can open.
const MENU: [(&str, &[MenuEntry]); 5] = [
    ("Overview", &[(MenuItem::Overview, "/", "Overview")]),
    (
        "Devices",
        &[
            (MenuItem::Devices, "/devices", "Devices"),
            (MenuItem::Clients, "/clients", "Clients"),
            (MenuItem::OfflineSessions, "/sessions", "Sessions"),
            (MenuItem::TopClients, "/top-clients", "Top clients"),
            (MenuItem::Findings, "/findings", "Findings"),
            (MenuItem::Trace, "/trace", "Trace"),
        ],
    ),
    (
        "Messages",
        &[
            (MenuItem::LiveMessages, "/messages", "Live"),
            (MenuItem::Retained, "/retained", "Retained"),
            (MenuItem::Subscribers, "/subscribers", "Subscribers"),
            (MenuItem::Webhooks, "/webhooks", "Webhooks"),
            (MenuItem::Bridges, "/bridges", "Bridges"),
        ],
    ),
    (
        "Security",
        &[
            (MenuItem::Credentials, "/credentials", "Credentials"),
            (MenuItem::Authorities, "/authorities", "Authorities"),
            (MenuItem::JwtIssuers, "/jwt-issuers", "JWT issuers"),
            (MenuItem::Policies, "/policies", "Policies"),
        ],
    ),
    (
        "Admin",
        &[
            (MenuItem::Settings, "/settings", "Settings"),
            (MenuItem::Tenants, "/tenants", "Tenants"),
            (MenuItem::Nodes, "/nodes", "Nodes"),
            (MenuItem::Audit, "/audit", "Audit"),
            (MenuItem::ApiTokens, "/access", "API tokens"),
        ],
    ),
];

impl ConsoleSession {
    /// Renders a page with the header and the menu.
    pub(super) fn page(&self, place: MenuItem, title: &str, content: Html) -> HtmlResult {
        let caller = self.caller();
        let top = html! {
            header {
                a .brand href=(self.keeping_tenant("/")) { "Revoq" }
                (self.switcher(place))
                form role="search" action="/find" {
                    (tenant_switcher::field(self.selection()))
                    input #search type="search" name="q" required aria-label="Find a device, client or credential"
                        placeholder="Find a device, client or credential" maxlength="256";
                    button { "Find" }
                }
                form method="post" action="/sign-out" {
                    span .who { (caller) }
                    button .quiet { "Sign out" }
                }
            }
            (self.menu(place))
        };
        let bottom = html! { footer .hint { "Signed in as " (caller) } };
        html_response(document(title, top, content, bottom))
    }

    /// Renders the groups, and the pages of the current group.
    fn menu(&self, place: MenuItem) -> Html {
        let is_current = |pages: &[MenuEntry]| pages.iter().any(|(to, ..)| *to == place);
        let is_offered = |to: MenuItem| match to {
            MenuItem::Nodes => self.may(AdminAction::ShowCluster),
            MenuItem::Trace => self.may(AdminAction::Trace),
            _ => true,
        };
        let current = MENU.into_iter().find(|&(_, pages)| pages.len() > 1 && is_current(pages));
        html! {
            nav aria-label="Sections" {
                @for (name, pages) in MENU {
                    a href=(self.keeping_tenant(pages[0].1)) aria-current=[is_current(pages).then_some("true")] { (name) }
                }
            }
            @if let Some((_, pages)) = current {
                nav aria-label="Pages" {
                    @for &(to, address, name) in pages {
                        @if is_offered(to) { a href=(self.keeping_tenant(address)) aria-current=[(to == place).then_some("page")] { (name) } }
                    }
                }
            }
        }
    }

    /// Renders the tenant switcher, which stays in the same part of the console.
    fn switcher(&self, place: MenuItem) -> Html {
        use MenuItem::{ApiTokens, Audit, Findings, Nodes, Overview, Settings, Tenants, TopClients, Trace};
        let entry = MENU.iter().flat_map(|(_, pages)| *pages).find(|(to, ..)| *to == place);
        let is_about_cluster = matches!(place, Nodes | Tenants | ApiTokens);
        let path = entry.filter(|_| !is_about_cluster).map_or("/", |(_, path, _)| path);
        let spans_tenants = matches!(place, Overview | TopClients | Findings | Trace | Audit | Settings);
        self.tenant_switcher(path, spans_tenants || is_about_cluster)
    }
}

/// Renders a page without navigation, for errors and signed-out visitors.
pub(super) fn bare(title: &str, content: Html) -> Html {
    document(title, html! { header { a .brand href="/" { "Revoq" } } }, content, html! {})
}

#[expect(clippy::needless_pass_by_value, reason = "callers pass temporaries")]
fn document(title: &str, top: Html, content: Html, bottom: Html) -> Html {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width";
                meta name="color-scheme" content="light dark";
                title { (parts::untrusted(title)) " · Revoq" }
                link rel="icon" href="data:,";
                link rel="stylesheet" href="/console.css";
                script src="/idiomorph.js" defer {}
                script src="/console.js" defer {}
            }
            body {
                a .skip href="#main" { "Skip to content" }
                (top)
                main #main {
                    h1 { (parts::untrusted(title)) }
                    div #interrupted aria-live="polite" hidden { "Live updates are interrupted, so this page may be out of date." }
                    div #paused aria-live="polite" hidden { "Live updates are paused while text is selected." }
                    (content)
                }
                (bottom)
            }
        }
    }
}
