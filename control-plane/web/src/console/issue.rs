//! Issues a device certificate. A generated key appears only in the response.

use axum::http::{HeaderMap, StatusCode};
use maud::{Html, html};
use p12_keystore::{Certificate, KeyStore, KeyStoreEntry, PrivateKey, PrivateKeyChain};
use revoq_api::AdminAction;
use revoq_api::view::IssuedCertificateView;
use revoq_credentials::settings::duration;
use revoq_proto::v1;
use serde::Deserialize;

use super::connect::{self, ClientCredential};
use super::layout::MenuItem;
use super::response::{ConsoleFormExtractor, ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{Problem, device_form, link, parts, prerequisites};

/// The minimum length of a PKCS#12 password. A shorter one offers no protection.
const PASSWORD_CHARACTERS_MIN: usize = 8;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct IssueQuery {
    tenant: String,
    device: String,
}

#[derive(Deserialize)]
pub(super) struct IssueForm {
    tenant: String,
    device: String,
    /// If empty, the name in the signing request or the device name is used.
    #[serde(default)]
    common_name: String,
    /// If empty, the tenant's only issuing authority is used.
    #[serde(default)]
    authority: String,
    #[serde(default)]
    valid_for: String,
    /// A signing request in PEM. If empty, a key is generated.
    #[serde(default)]
    csr: String,
    /// The password of a PKCS#12 file. If empty, PEM files are returned.
    #[serde(default)]
    password: String,
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(IssueQuery { tenant, device }): ConsoleQueryExtractor<IssueQuery>,
) -> HtmlResult {
    browser.require(AdminAction::IssueCertificate)?;
    let tenant = browser.tenant(&tenant);
    let Some(authority) = authority_field(&browser, &tenant).await? else {
        let text = "This tenant has no active issuing authority. An administrator can create one:";
        let content =
            html! { (parts::empty(text, &format!("revoqctl authority create NAME --tenant {}", tenant))) };
        return browser.page(MenuItem::Devices, "Issue a certificate", content);
    };
    let content = html! {
        (prerequisites::for_certificates(&browser).await?)
        form .tall method="post" action=(link::in_tenant("/issue", &tenant)) data-part="issued" data-once {
            input type="hidden" name="tenant" value=(tenant);
            label { "Device in tenant " (tenant) input name="device" value=(device) required; }
            label { "Common name" input name="common_name" placeholder="The device name"; }
            label { "Valid for" input name="valid_for" placeholder="365d"; }
            (authority)
            details {
                summary { "Use a key that the device generated" }
                label { "Certificate signing request (PEM)" textarea name="csr" rows="6" placeholder="-----BEGIN CERTIFICATE REQUEST-----" {} }
            }
            details {
                summary { "Download a PKCS#12 file instead of PEM files" }
                label { "File password" input type="password" name="password" minlength=(PASSWORD_CHARACTERS_MIN) autocomplete="new-password"; }
            }
            (parts::submit("Issue", false, &link::in_tenant("/devices", &tenant)))
        }
        div #issued aria-live="polite" {}
    };
    browser.page(MenuItem::Devices, "Issue a certificate", content)
}

/// Renders a list of the authorities that can sign. Returns `None` if the viewer cannot issue for lack of one.
async fn authority_field(browser: &ConsoleSession, tenant: &str) -> Result<Option<Html>, Problem> {
    let message = v1::ListAuthoritiesRequest { tenant: tenant.to_owned() };
    let all = browser.api().list_authorities(browser.caller(), message).await?.authorities;
    let now = browser.api().now().0;
    let usable: Vec<_> = all
        .iter()
        .filter(|one| one.signs && one.state() == v1::State::Active && one.not_after_ms > now)
        .collect();
    if all.iter().all(|one| !one.signs) && browser.may(AdminAction::CreateAuthority) {
        return Ok(Some(
            html! { p .hint { "This tenant has no issuing authority yet. Its first certificate creates one." } },
        ));
    }
    Ok((!usable.is_empty()).then(|| {
        html! {
            label {
                "Authority"
                select name="authority" required {
                    @if usable.len() > 1 { option value="" { "Select an authority" } }
                    @for one in &usable { option { (one.name) } }
                }
            }
        }
    }))
}

pub(super) async fn issue(
    browser: ConsoleSession,
    headers: HeaderMap,
    ConsoleFormExtractor(form): ConsoleFormExtractor<IssueForm>,
) -> HtmlResult {
    let issued = files(&browser, form).await?;
    device_form::result(&browser, &headers, "Certificate issued", issued)
}

async fn files(browser: &ConsoleSession, form: IssueForm) -> Result<Html, Problem> {
    let IssueForm { tenant, device, common_name, authority, valid_for, csr, password } = form;
    let device = device.trim().to_owned();
    let common_name = common_name.trim().to_owned();
    check(&csr, &password)?;
    let ttl_ms = ttl(&valid_for)?;
    let root = connect::root_download(browser).await?;
    let response = if csr.trim().is_empty() {
        let message = v1::IssueCertificateRequest {
            tenant,
            device,
            authority,
            common_name,
            ttl_ms,
            ..Default::default()
        };
        browser.api().issue_certificate(browser.caller(), message).await?
    } else {
        let csr = csr.into_bytes().into();
        let message = v1::SignCertificateRequest {
            tenant,
            device,
            authority,
            common_name,
            ttl_ms,
            csr,
            ..Default::default()
        };
        browser.api().sign_certificate(browser.caller(), message).await?
    };
    let revision = response.revision;
    let bundle = match password.is_empty() {
        true => None,
        false => Some(pkcs12(&response, &password)?),
    };
    let issued = IssuedCertificateView::new(response)
        .ok_or_else(|| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "The response has no certificate."))?;
    let credential = if bundle.is_some() { ClientCredential::Pkcs12 } else { ClientCredential::PemFiles };
    let certificate = &issued.certificate;
    let instructions =
        connect::instructions(browser, &certificate.tenant, &certificate.device, credential, revision).await;
    Ok(html! { (result(&issued, &root, bundle.as_deref())) (instructions) })
}

fn result(issued: &IssuedCertificateView, root: &Html, bundle: Option<&[u8]>) -> Html {
    let certificate = &issued.certificate;
    html! {
        section .issued {
            h2 { "Certificate for " a href=(link::device(&certificate.tenant, &certificate.device)) { (certificate.device) } }
            (parts::facts(&[
                ("Subject", parts::cell(&certificate.subject)),
                ("Authority", parts::cell(certificate.authority.as_deref().unwrap_or_default())),
                ("Serial number", parts::cell(&certificate.serial)),
                ("Valid until", parts::time(certificate.not_after)),
            ]))
            @for remark in issued.notes() { p { (parts::prose(&super::response::sentence(&remark))) } }
            @if issued.key_pem.is_some() {
                p .warning { "Save the private key now. It is not stored, and you cannot download it after leaving this page." }
            }
            p { "Download these files for the device:" }
            p .actions {
                (root)
                @if let Some(bundle) = bundle {
                    (parts::download("client.p12", bundle))
                } @else {
                    (parts::download("client.crt", issued.chain_pem.as_bytes()))
                    @if let Some(key) = &issued.key_pem { (parts::download("client.key", key.as_bytes())) }
                }
            }
            @if issued.key_pem.is_none() {
                p { "The command below expects the key of the signing request in " code { "client.key" } "." }
            }
        }
    }
}

fn check(csr: &str, password: &str) -> Result<(), Problem> {
    let wrong = |text: &str| Err(Problem::new(StatusCode::BAD_REQUEST, text));
    match password.chars().count() {
        0 => Ok(()),
        _ if !csr.trim().is_empty() => {
            wrong("A PKCS#12 file needs the private key. With a signing request, leave the password empty.")
        }
        1..PASSWORD_CHARACTERS_MIN => wrong("The file password must have at least 8 characters."),
        _ => Ok(()),
    }
}

/// Parses a validity period into milliseconds. Empty text gives 0, which selects the default.
pub(super) fn ttl(text: &str) -> Result<u64, Problem> {
    if text.trim().is_empty() {
        return Ok(0);
    }
    let time = duration::parse(text.trim()).map_err(|error| {
        Problem::new(StatusCode::BAD_REQUEST, format!("“Valid for” must be a duration like 365d: {error}."))
    })?;
    // The API reads zero as "use the default".
    if time.as_millis() == 0 {
        let text = "“Valid for” must be greater than zero, or empty for the default.";
        return Err(Problem::new(StatusCode::BAD_REQUEST, text.to_owned()));
    }
    Ok(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
}

fn pkcs12(response: &v1::IssueCertificateResponse, password: &str) -> Result<Vec<u8>, Problem> {
    let failed = |error: p12_keystore::error::Error| {
        Problem::new(StatusCode::INTERNAL_SERVER_ERROR, format!("Cannot create the PKCS#12 file: {error}."))
    };
    let chain = response.chain.iter().map(|der| Certificate::from_der(der));
    let chain = chain.collect::<Result<Vec<_>, _>>().map_err(failed)?;
    let key = PrivateKey::from_der(&response.private_key).map_err(failed)?;
    let mut store = KeyStore::new();
    store.add_entry("client", KeyStoreEntry::PrivateKeyChain(PrivateKeyChain::new("client", key, chain)));
    store.writer(password).write().map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_empty_lifetime_selects_the_default() {
        assert_eq!(ttl(" ").ok(), Some(0));
        assert_eq!(ttl("90s").ok(), Some(90_000));
        assert!(ttl("0s").is_err());
    }
}
