//! Adds the revocation list of an external CA, from a URL or a file, after a dry run.

use axum::http::HeaderMap;
use maud::{Html, html};
use revoq_api::AdminAction;
use revoq_proto::v1;
use serde::Deserialize;

use super::AuthoritiesQuery;
use crate::console::layout::MenuItem;
use crate::console::response::{ConsoleQueryExtractor, HtmlResult};
use crate::console::signed_in::ConsoleSession;
use crate::console::upload::{self, Upload, UploadForm};
use crate::console::{Problem, device_form, fence, link, parts, prerequisites, remedy};

const PEM_LABEL: &str = "X509 CRL";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(in crate::console) struct CrlForm {
    name: String,
    url: String,
    #[serde(flatten)]
    upload: Upload,
    confirmed: bool,
}

impl CrlForm {
    /// Imports the CRL, or makes the dry run. Also returns the file, which is empty for a URL.
    async fn request(
        &self,
        browser: &ConsoleSession,
        tenant: String,
    ) -> Result<(v1::CrlImportResponse, Vec<u8>), Problem> {
        let name = self.name.trim().to_owned();
        let dry_run = !self.confirmed;
        match (self.url.trim(), self.upload.is_empty()) {
            ("", false) => {
                let file = self.upload.bytes(PEM_LABEL)?;
                let request = v1::ImportCrlRequest {
                    tenant,
                    name,
                    crl: file.clone().into(),
                    dry_run,
                    ..Default::default()
                };
                Ok((browser.api().import_crl(browser.caller(), request).await?, file))
            }
            ("", true) | (_, false) => Err(Problem::invalid("Give either a URL or a CRL.")),
            (url, true) => {
                let url = Some(url.to_owned());
                let request =
                    v1::ConfigureCrlSourceRequest { tenant, name, url, dry_run, ..Default::default() };
                Ok((browser.api().configure_crl_source(browser.caller(), request).await?, Vec::new()))
            }
        }
    }
}

pub(in crate::console) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(AuthoritiesQuery { tenant, name }): ConsoleQueryExtractor<AuthoritiesQuery>,
) -> HtmlResult {
    browser.require(AdminAction::ImportCrl)?;
    let tenant = browser.tenant(&tenant);
    let content = html! {
        p { "With a URL, the cluster keeps downloading the CRL, by default every 5 minutes. A file is imported once." }
        (prerequisites::for_outbound(&browser, &link::named("/crl", &tenant, &name)).await?)
        form .tall method="post" action=(link::in_tenant("/crl", &tenant)) data-part="result" data-invalidates="result" {
            label { "Name of the source" input name="name" value=(name) required maxlength="64" autocomplete="off"; }
            label { "URL" input name="url" type="url" placeholder="http://pki.example.com/factory.crl"; }
            (upload::fields("Or paste the CRL", PEM_LABEL))
            (parts::submit("Preview", false, &link::in_tenant("/authorities", &tenant)))
        }
        (parts::result())
    };
    browser.page(MenuItem::Authorities, "Add a CRL", content)
}

/// Shows the dry run, or makes a confirmed import.
pub(in crate::console) async fn add(headers: HeaderMap, upload: UploadForm<CrlForm>) -> HtmlResult {
    let UploadForm { browser, form, .. } = upload;
    let tenant = browser.tenant(browser.selection());
    let (done, file) = form.request(&browser, tenant.clone()).await?;
    let details = html! { (counts(&done)) (remedy::warnings(&browser, &tenant, &done.warnings)) };
    if form.confirmed {
        return fence::with_notice(&browser, done.revision, details).await;
    }
    let sessions = done.sessions.iter().map(|node| node.sessions).sum();
    let content = html! {
        p #effect .lead {
            "In tenant " (tenant) ", " (parts::counted(done.revoked, "certificate")) " will be revoked permanently and "
            (parts::counted(sessions, "session")) " will be cut."
        }
        (details)
        form method="post" action=(link::in_tenant("/crl", &tenant)) {
            input type="hidden" name="name" value=(form.name);
            input type="hidden" name="url" value=(form.url);
            (upload::hidden(&file))
            input type="hidden" name="confirmed" value="true";
            (parts::submit("Add this CRL", done.revoked + done.held + done.issuers > 0, &link::in_tenant("/authorities", &tenant)))
        }
    };
    device_form::result_in(&browser, &headers, MenuItem::Authorities, "Add this CRL?", content)
}

fn counts(done: &v1::CrlImportResponse) -> Html {
    parts::facts(&[
        ("Entries", parts::number(done.entries)),
        ("New entries", parts::number(done.added)),
        ("Certificates revoked", parts::number(done.revoked)),
        ("Put on hold", parts::number(done.held)),
        ("Released from a hold", parts::number(done.released)),
        ("CAs denied", parts::number(done.issuers)),
    ])
}
