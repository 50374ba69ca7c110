//! Registers a certificate that a device already has, which may be self-signed.

use axum::http::HeaderMap;
use maud::html;
use revoq_api::AdminAction;
use revoq_api::view::Certificate;
use revoq_credentials::pem;
use revoq_proto::v1;
use serde::Deserialize;

use super::connect::{self, ClientCredential};
use super::layout::MenuItem;
use super::response::{ConsolePathExtractor, ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::upload::{self, Upload, UploadForm};
use super::{device_form, link, parts, prerequisites, tenant_switcher};

const SELF_SIGN: &str = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 \
                         -subj /CN=device -keyout client.key -out client.crt";

pub(super) async fn page(
    browser: ConsoleSession,
    ConsolePathExtractor((tenant, name)): ConsolePathExtractor<(String, String)>,
) -> HtmlResult {
    browser.require(AdminAction::RegisterCertificate)?;
    let device = device_form::load(&browser, tenant, name).await?;
    render(&browser, &device.tenant, &device.name, &link::device(&device.tenant, &device.name)).await
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct RegisterQuery {
    device: String,
}

/// Serves the form for a device that need not exist, such as a deleted one. It first asks for the device's name.
pub(super) async fn page_for_any_device(
    browser: ConsoleSession,
    ConsoleQueryExtractor(RegisterQuery { device }): ConsoleQueryExtractor<RegisterQuery>,
) -> HtmlResult {
    browser.require(AdminAction::RegisterCertificate)?;
    let tenant = browser.tenant(browser.selection());
    let list = link::in_tenant("/devices", &tenant);
    if !device.trim().is_empty() {
        return render(&browser, &tenant, device.trim(), &list).await;
    }
    let content = html! {
        p { "Name the device that uses the certificate. If it does not exist or was deleted, the registration creates it." }
        form .tall action="/register" {
            (tenant_switcher::field(&tenant))
            label { "Device" input name="device" required autocomplete="off"; }
            (parts::submit("Continue", false, &list))
        }
    };
    browser.page(MenuItem::Devices, "Register a certificate", content)
}

async fn render(browser: &ConsoleSession, tenant: &str, device: &str, cancel: &str) -> HtmlResult {
    let content = html! {
        p { "Paste the device's own certificate, followed by any intermediates. It may be self-signed." }
        (prerequisites::for_certificates(browser).await?)
        details #self-sign { summary { "Create a self-signed certificate" } (parts::command(SELF_SIGN)) }
        form .tall method="post" action=(link::about_device("register", tenant, device)) data-part="issued" data-once {
            (upload::fields("Certificate", pem::CERTIFICATE))
            (parts::submit("Register", false, cancel))
        }
        div #issued aria-live="polite" {}
    };
    browser.page(MenuItem::Devices, &format!("Register a certificate for {device}"), content)
}

pub(super) async fn register(
    headers: HeaderMap,
    ConsolePathExtractor((tenant, device)): ConsolePathExtractor<(String, String)>,
    upload: UploadForm<Upload>,
) -> HtmlResult {
    let UploadForm { browser, form, .. } = upload;
    let root = connect::root_download(&browser).await?;
    let message =
        v1::RegisterCertificateRequest { tenant, device, certificate: form.bytes(pem::CERTIFICATE)?.into() };
    let done = browser.api().register_certificate(browser.caller(), message).await?;
    let one = Certificate::from(done.certificate.unwrap_or_default());
    let is_valid = (one.not_before.0..=one.not_after.0).contains(&Some(browser.api().now()));
    let facts = [
        ("Subject", parts::cell(&one.subject)),
        ("Serial number", parts::cell(&one.serial)),
        ("Valid from", parts::time(one.not_before)),
        ("Valid until", parts::time(one.not_after)),
    ];
    let content = html! {
        section .issued {
            h2 { "Certificate for " (parts::device(&one.tenant, &one.device)) }
            (parts::facts(&facts))
            @if !is_valid { p .warning { "The certificate is outside its validity period, so it is rejected." } }
            p { "The command below expects the certificate in " code { "client.crt" } " and its key in " code { "client.key" } "." }
            p { "Download the CA certificate with which the device verifies the broker:" }
            p .actions { (root) }
        }
        (connect::instructions(&browser, &one.tenant, &one.device, ClientCredential::PemFiles, done.revision).await)
    };
    device_form::result(&browser, &headers, "Certificate registered", content)
}
