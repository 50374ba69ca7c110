//! A tenant's authorities, and the status of their certificate revocation lists.

pub(super) mod crl;
pub(super) mod registration;
pub(super) mod trust;

use maud::{Html, html};
use revoq_api::AdminAction;
use revoq_api::view::{Authority, CrlSource, CrlSourceList};
use revoq_credentials::x509;
use revoq_proto::v1;
use serde::Deserialize;

use super::badge::Tone;
use super::change::TransitionTargetKind;
use super::layout::MenuItem;
use super::response::{ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{badge, credentials, link, parts};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct AuthoritiesQuery {
    tenant: String,
    name: String,
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<AuthoritiesQuery>,
) -> HtmlResult {
    let tenant = browser.tenant(&query.tenant);
    let api = browser.api();
    let all = api
        .list_authorities(browser.caller(), v1::ListAuthoritiesRequest { tenant: tenant.clone() })
        .await?
        .authorities;
    let crls = CrlSourceList::from(
        api.list_crl_sources(browser.caller(), v1::ListCrlSourcesRequest { tenant: tenant.clone() }).await?,
    );
    let heads = ["Name", "State", "Kind", "CRL", "Valid until", "Certificate", "Change"];
    let content = html! {
        @if browser.may(AdminAction::TrustAuthority) {
            p .actions {
                a .button .primary href=(link::in_tenant("/trust", &tenant)) { "Trust a CA" }
                a .button href=(link::in_tenant("/crl", &tenant)) { "Add a CRL" }
            }
        }
        (parts::listed(all.len(), true, "authority"))
        @if all.is_empty() {
            (parts::empty("No authorities yet. Trust the CA of your devices, or issue a first certificate, which creates one.", ""))
        } @else {
            @let rows = all.into_iter().map(|one| row(&browser, one, &crls));
            (parts::table("Authorities", heads, rows))
        }
        p { a href=(link::with("/expiring", &[("tenant", &tenant)])) { "Expiring certificates" } }
        (sources(&crls))
    };
    browser.page(MenuItem::Authorities, "Authorities", content)
}

fn row(browser: &ConsoleSession, wire: v1::Authority, crls: &CrlSourceList) -> [Html; 7] {
    let crl = crl_status(&wire, crls);
    let is_external = !wire.signs;
    let one = Authority::from(wire);
    let file = format!("/root/{}/{}/ca.pem", link::escaped(&one.tenant), link::escaped(&one.name));
    [
        parts::cell(&one.name),
        badge::state(&one.state),
        html! { (one.kind) @if let Some(rule) = &one.registration { ", registration " (rule) } },
        crl,
        credentials::valid_until(one.not_before, one.not_after, browser.api().now()),
        html! { a href=(file) download={ (one.name) ".pem" } { "Download" } },
        html! {
            @if is_external && browser.may(AdminAction::SetFirstUse) {
                a href=(link::named("/registration", &one.tenant, &one.name)) { "Registration" } " "
                a href=(link::named("/crl", &one.tenant, &one.name)) { "Add CRL" } " "
            }
            (TransitionTargetKind::Authority.suspension_link(browser, &one.state, &one.tenant, &one.name))
        },
    ]
}

/// Sources name their issuer by subject, so authorities with the same subject share the worst status.
fn crl_status(authority: &v1::Authority, crls: &CrlSourceList) -> Html {
    if authority.signs {
        return parts::cell("issued by this cluster");
    }
    let subject = x509::parse(&authority.certificate).map_or_default(|parsed| parsed.subject_text);
    let own = crls.items.iter().filter(|source| source.issuer == subject);
    match own.max_by_key(|source| source.problems.len()) {
        Some(worst) if !worst.problems.is_empty() || !crls.uncovered_issuers.contains(&subject) => {
            status(worst)
        }
        _ => badge::word(Tone::Open, "not imported"),
    }
}

fn status(source: &CrlSource) -> Html {
    html! {
        @if source.problems.is_empty() { (badge::word(Tone::Good, "current")) }
        @else { (badge::word(Tone::Bad, &source.problems.join(", ").replace('_', " "))) }
    }
}

fn sources(crls: &CrlSourceList) -> Html {
    let rows = crls.items.iter().map(|source| {
        [
            html! { (source.name) @if let Some(url) = &source.url { p .hint { (url) } } },
            parts::cell(&source.issuer),
            html! { (status(source)) @if let Some(error) = &source.error { p .hint { (parts::prose(error)) } } },
            parts::cell(parts::grouped(source.entries)),
            parts::time(source.imported),
            parts::time(source.next_update),
        ]
    });
    html! {
        section {
            h2 { "Revocation lists of external CAs" }
            @if !crls.uncovered_issuers.is_empty() {
                div .warning {
                    p { "No CRL has been imported for these CAs, so their revocations have no effect here:" }
                    ul { @for issuer in &crls.uncovered_issuers { li { (issuer) } } }
                }
            }
            (parts::listed(crls.items.len(), true, "source"))
            @if crls.items.is_empty() { (parts::empty("No CRL sources.", "")) }
            @else { (parts::table("CRL sources", ["Source", "Issuer", "Status", "Entries", "Imported", "Next update"], rows)) }
        }
    }
}
