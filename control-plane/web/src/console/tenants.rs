//! The tenant selector.

use maud::{Markup, html};
use revoq_proto::v1;

use super::Problem;
use super::signed_in::ConsoleSession;

/// The maximum number of tenants in a drop-down list. With more, the name is typed.
const DROP_DOWN_MAX: usize = 50;

/// The tenants that the caller may see, and the selected one.
pub(super) struct TenantSelector {
    pub(super) current: String,
    all: Vec<String>,
}

impl ConsoleSession {
    /// Selects the tenant `given`. If that is empty, selects the caller's own tenant or `default`.
    pub(super) async fn tenants(&self, given: &str) -> Result<TenantSelector, Problem> {
        let caller = self.caller();
        let own = caller.default_tenant();
        let current = if given.is_empty() { own.to_string() } else { given.trim().to_owned() };
        let all = self.api().list_tenants(caller, v1::ListTenantsRequest {}).await?.tenants;
        Ok(TenantSelector { current, all: all.into_iter().map(|tenant| tenant.name).collect() })
    }

    /// Renders the tenant field of a page that shows all visible tenants by default.
    pub(super) fn optional_tenant_field(&self, given: &str) -> Markup {
        html! { @if self.is_cluster_wide() { label { "Tenant" input name="tenant" value=(given) placeholder="all" maxlength="64"; } } }
    }
}

impl TenantSelector {
    /// Renders a form for switching tenants, if there is more than one.
    pub(super) fn render_form(&self) -> Markup {
        html! { @if self.all.len() > 1 { form .filter { (self.render_field()) button { "Show" } } } }
    }

    /// Renders the tenant field of a form.
    pub(super) fn render_field(&self) -> Markup {
        html! {
            @match self.all.len() {
                0 | 1 => input type="hidden" name="tenant" value=(self.current);,
                2..=DROP_DOWN_MAX => label {
                    "Tenant"
                    select name="tenant" {
                        @for name in &self.all { option selected[*name == self.current] { (name) } }
                    }
                },
                _ => label { "Tenant" input name="tenant" value=(self.current) maxlength="64"; },
            }
        }
    }
}
