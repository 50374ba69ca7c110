//! The tenant that a page is about, and the switcher in the header.
//!
//! The selection is the parameter `tenant` of the URL, so that each tab has its own and links can be shared.

use std::time::Duration;

use maud::{Html, html};
use revoq_credentials::TenantName;
use revoq_proto::v1;
use tokio::time::timeout;

use super::link;
use super::signed_in::ConsoleSession;

/// The number of tenants in the switcher. The page of tenants has all of them.
const TENANTS_SHOWN: usize = 20;
/// A page does not wait longer for the switcher.
const LOAD_TIMEOUT: Duration = Duration::from_secs(1);

impl ConsoleSession {
    /// Returns the tenant `given`. If that is empty, returns the caller's own tenant or `default`.
    pub(super) fn tenant(&self, given: &str) -> String {
        match given.trim() {
            "" => self.caller().default_tenant().to_string(),
            given => given.to_owned(),
        }
    }

    /// Selects the tenant that a form names.
    pub(super) fn selecting(self, tenant: &str) -> ConsoleSession {
        let selected_tenant = self.tenant(tenant).parse().ok();
        let mut session = self;
        session.selected_tenant = selected_tenant;
        session
    }

    /// The name of the selected tenant, or an empty string.
    pub(super) fn selection(&self) -> &str {
        self.selected_tenant.as_ref().map_or("", TenantName::as_str)
    }

    /// Returns the URL of a page that keeps the selected tenant, unless that is the viewer's default.
    pub(super) fn keeping_tenant(&self, path: &str) -> String {
        let is_kept = self.is_cluster_wide() && self.selection() != self.tenant("");
        link::in_tenant(path, if is_kept { self.selection() } else { "" })
    }

    pub(super) async fn load_switchable_tenants(&mut self) {
        if !self.is_cluster_wide() {
            return;
        }
        let request = self.api().list_tenants(self.caller(), v1::ListTenantsRequest {});
        let found = timeout(LOAD_TIMEOUT, request).await;
        if let Ok(Ok(found)) = found {
            self.switchable_tenants =
                found.tenants.into_iter().take(TENANTS_SHOWN).map(|tenant| tenant.name).collect();
        }
    }

    /// Renders the switcher, whose links lead to `path`. Without a selection, a page that `spans_tenants` is about all.
    pub(super) fn tenant_switcher(&self, path: &str, spans_tenants: bool) -> Html {
        if !self.is_cluster_wide() {
            return html! { a #tenant .switcher href="/tenants" { span .hint { "Tenant " } (self.tenant("")) } };
        }
        let is_all = spans_tenants && self.selected_tenant.is_none();
        let current = if is_all { String::new() } else { self.tenant(self.selection()) };
        let entry = |name: &str, text: &str| {
            html! { li { a href=(link::in_tenant(path, name)) aria-current=[(name == current).then_some("true")] { (text) } } }
        };
        html! {
            details .switcher {
                summary #tenant { @if is_all { "All tenants" } @else { span .hint { "Tenant " } (current) } }
                ul {
                    @if spans_tenants { (entry("", "All tenants")) }
                    @for name in self.switchable_tenants.iter() { (entry(name, name)) }
                    li { a href=(self.keeping_tenant("/tenants")) { "List and usage …" } }
                }
            }
        }
    }
}

/// Renders the field with which a form keeps its tenant.
pub(super) fn field(tenant: &str) -> Html {
    html! { @if !tenant.is_empty() { input type="hidden" name="tenant" value=(tenant); } }
}
