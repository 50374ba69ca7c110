//! Trusts an external CA.

use axum::http::HeaderMap;
use maud::html;
use revoq_api::AdminAction;
use revoq_credentials::{pem, x509};
use revoq_proto::v1;
use serde::Deserialize;

use super::registration::RegistrationForm;
use crate::console::layout::MenuItem;
use crate::console::response::HtmlResult;
use crate::console::signed_in::ConsoleSession;
use crate::console::upload::{self, Upload, UploadForm};
use crate::console::{device_form, link, parts, prerequisites, remedy};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(in crate::console) struct TrustForm {
    name: String,
    #[serde(flatten)]
    upload: Upload,
    #[serde(flatten)]
    registration: RegistrationForm,
}

pub(in crate::console) async fn page(browser: ConsoleSession) -> HtmlResult {
    browser.require(AdminAction::TrustAuthority)?;
    let tenant = browser.tenant(browser.selection());
    let content = html! {
        p { "Devices of tenant " (tenant) " can then connect with the certificates that this CA has issued." }
        (prerequisites::for_certificates(&browser).await?)
        form .tall method="post" action=(link::in_tenant("/trust", &tenant)) data-part="result" data-once {
            label { "Name" input name="name" required maxlength="64" placeholder="factory" autocomplete="off"; }
            (upload::fields("CA certificate", pem::CERTIFICATE))
            (RegistrationForm::fields(None))
            (parts::submit("Trust this CA", false, &link::in_tenant("/authorities", &tenant)))
        }
        (parts::result())
    };
    browser.page(MenuItem::Authorities, "Trust a CA", content)
}

pub(in crate::console) async fn trust(headers: HeaderMap, upload: UploadForm<TrustForm>) -> HtmlResult {
    let UploadForm { browser, form, .. } = upload;
    let tenant = browser.tenant(browser.selection());
    let request = v1::TrustAuthorityRequest {
        tenant: tenant.clone(),
        name: form.name.trim().to_owned(),
        certificate: form.upload.bytes(pem::CERTIFICATE)?.into(),
        first_use: form.registration.rule()?,
    };
    let done = browser.api().trust_authority(browser.caller(), request).await?;
    let authority = done.authority.unwrap_or_default();
    let subject = x509::parse(&authority.certificate).map_or_default(|parsed| parsed.subject_text);
    let content = html! {
        p #done .why .on { "Tenant " (tenant) " trusts the authority " (authority.name) "." }
        (remedy::warnings(&browser, &tenant, &done.warnings))
        (prerequisites::await_fence(&browser, done.revision).await)
        (parts::facts(&[
            ("Subject", parts::cell(subject)),
            ("Valid until", parts::time(authority.not_after_ms.into())),
            ("SHA-256 fingerprint", html! { code { (hex::encode(&authority.fingerprint)) } }),
        ]))
        p .actions {
            a .button .primary href=(link::named("/crl", &tenant, &authority.name)) { "Add its CRL" }
            a .button href=(link::in_tenant("/authorities", &tenant)) { "Back to the authorities" }
        }
    };
    device_form::result_in(&browser, &headers, MenuItem::Authorities, "CA trusted", content)
}
