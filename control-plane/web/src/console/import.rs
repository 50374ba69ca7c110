//! Registers the certificates of a file, after a dry run.

use std::collections::{HashMap, HashSet};

use axum::body::Bytes;
use axum::http::HeaderMap;
use maud::{Html, html};
use revoq_api::AdminAction;
use revoq_credentials::pem;
use revoq_credentials::x509::{self, ParsedCertificate, Pkcs7Bundle};
use revoq_proto::v1;
use revoq_proto::v1::import_certificates_request::Entry;
use serde::Deserialize;

use super::layout::MenuItem;
use super::response::{HtmlResult, sentence};
use super::signed_in::ConsoleSession;
use super::upload::{self, Upload, UploadForm};
use super::{Problem, device_form, fence, link, parts, remedy};
use crate::blocking::run_blocking;

/// The number of certificates that the operation accepts at once.
const CERTIFICATES_MAX: usize = 1_000;
/// The most CA certificates that are sent with one certificate.
const INTERMEDIATES_MAX: usize = 16;
const OTHER_FORMATS: &str =
    "`revoqctl certificate import` reads larger files, CSV, JSON and revocation lists.";

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ImportForm {
    #[serde(flatten)]
    upload: Upload,
    /// A template for device names.
    naming: String,
    confirmed: bool,
}

struct FileCertificate {
    /// The entries of all certificates below a CA share its bytes.
    der: Bytes,
    parsed: ParsedCertificate,
}

/// The distinct certificates of a file.
struct Bundle {
    leaves: Vec<FileCertificate>,
    /// The CA certificates, by subject.
    issuers: HashMap<Vec<u8>, Vec<FileCertificate>>,
}

impl Bundle {
    fn parse(bytes: &[u8]) -> Result<Bundle, Problem> {
        if may_hold_denials(bytes) {
            let text =
                "This is a table or has a revocation list, so some of its certificates may be revoked.";
            return Err(Problem::invalid(format!("{text} {OTHER_FORMATS}")));
        }
        let all = pem::der_or_all_pem("file", pem::CERTIFICATE, bytes)
            .map_err(|error| Problem::invalid(sentence(&error.to_string())))?;
        let mut bundle = Bundle { leaves: Vec::new(), issuers: HashMap::new() };
        let mut seen = HashSet::new();
        for (number, der) in (1..).zip(all) {
            let parsed = x509::parse(&der).map_err(|error| {
                Problem::invalid(format!("Certificate {number} of the file cannot be read: {error}."))
            })?;
            if seen.insert(parsed.fingerprint) {
                let list = if parsed.is_ca {
                    bundle.issuers.entry(parsed.subject.clone()).or_default()
                } else {
                    &mut bundle.leaves
                };
                list.push(FileCertificate { der: der.into(), parsed });
            }
        }
        match bundle.leaves.len() {
            0 => Err(Problem::invalid("The file has only CA certificates. Trust a CA under Authorities.")),
            1..=CERTIFICATES_MAX => Ok(bundle),
            count => Err(Problem::invalid(format!(
                "The file has {count} certificates, which is too many. {OTHER_FORMATS}"
            ))),
        }
    }

    /// Returns a certificate with the CA certificates that may be above it, judging by their names.
    fn entry(&self, leaf: &FileCertificate) -> Result<Entry, Problem> {
        let mut names = vec![&leaf.parsed.issuer];
        let mut seen = HashSet::new();
        let mut intermediates = Vec::new();
        while let Some(name) = names.pop() {
            let found = self.issuers.get(name).filter(|_| seen.insert(name));
            for issuer in found.into_iter().flatten() {
                if intermediates.len() == INTERMEDIATES_MAX {
                    return Err(Problem::invalid(format!(
                        "The file has more than {INTERMEDIATES_MAX} CA certificates that may be in the chain of {}. \
                         Remove those that it does not need, or split the file.",
                        leaf.parsed.subject_text
                    )));
                }
                intermediates.push(issuer.der.clone());
                names.push(&issuer.parsed.issuer);
            }
        }
        Ok(Entry {
            certificate: leaf.der.clone(),
            intermediates,
            device: String::new(),
            ..Default::default()
        })
    }
}

/// Whether a file can say more than its certificates do. Importing only them could accept a revoked one.
fn may_hold_denials(bytes: &[u8]) -> bool {
    let has_crls = |der: &[u8]| Pkcs7Bundle::parse(der).is_ok_and(|bundle| !bundle.crls.is_empty());
    if pem::is_der(bytes) {
        return has_crls(bytes);
    }
    let Ok(text) = revoq_proto::input::pem_text(bytes) else { return true };
    let mut markers =
        text.lines().map(str::trim).filter(|line| line.contains("-----BEGIN") || line.contains("-----END"));
    let blocks = pem::decode_each(&text).into_iter().filter_map(|(_, block)| block.ok());
    markers.any(|line| !line.starts_with("-----") || !line.ends_with("-----") || line.contains(" CRL-----"))
        || blocks.into_iter().any(|block| has_crls(&block.der))
}

pub(super) async fn page(browser: ConsoleSession) -> HtmlResult {
    browser.require(AdminAction::ImportCertificates)?;
    let tenant = browser.tenant(browser.selection());
    let content = html! {
        p { "Register up to 1,000 existing certificates, and create their devices. The file may include their intermediates." }
        form .tall method="post" action=(link::in_tenant("/import", &tenant)) data-part="result" data-invalidates="result" {
            (upload::fields("Certificates", pem::CERTIFICATE))
            label { "Device name template" input name="naming" placeholder="${cn}, or the rule of the authority" spellcheck="false"; }
            (parts::submit("Preview", false, &link::in_tenant("/devices", &tenant)))
        }
        (parts::result())
        p .hint { (parts::prose(OTHER_FORMATS)) }
    };
    browser.page(MenuItem::Devices, "Import certificates", content)
}

/// Shows the dry run, or makes a confirmed import.
pub(super) async fn import(headers: HeaderMap, upload: UploadForm<ImportForm>) -> HtmlResult {
    let UploadForm { browser, form, .. } = upload;
    browser.require(AdminAction::ImportCertificates)?;
    let tenant = browser.tenant(browser.selection());
    let bytes = Bytes::from(form.upload.bytes(pem::CERTIFICATE)?);
    let file = bytes.clone();
    let bundle = run_blocking(move || Bundle::parse(&file)).await??;
    let naming = form.naming.trim();
    let request = v1::ImportCertificatesRequest {
        tenant: tenant.clone(),
        entries: bundle.leaves.iter().map(|leaf| bundle.entry(leaf)).collect::<Result<_, _>>()?,
        naming: (!naming.is_empty())
            .then(|| v1::FirstUse { device: naming.to_owned(), ..Default::default() }),
        dry_run: !form.confirmed,
    };
    let done = browser.api().import_certificates(browser.caller(), request).await?;
    let count = parts::counted(done.imported.len() as u64, "certificate");
    let devices = link::in_tenant("/devices", &tenant);
    if form.confirmed {
        let notice =
            html! { p #done .lead { "Imported " (count) ". " a href=(devices) { "Show the devices" } } };
        return fence::with_notice(&browser, done.revision, notice).await;
    }
    let content = html! {
        p #effect .lead { (count) " will be imported into tenant " (tenant) ". Already registered: " (parts::grouped(done.unchanged)) "." }
        @if !done.rejected.is_empty() {
            p .warning { "Nothing can be imported until the rejected certificates are corrected or removed." }
        } @else if !done.imported.is_empty() {
            form method="post" action=(link::in_tenant("/import", &tenant)) {
                (upload::hidden(&bytes))
                input type="hidden" name="naming" value=(naming);
                input type="hidden" name="confirmed" value="true";
                (parts::submit("Import", false, &devices))
            }
        }
        (effects(&browser, &bundle, &done))
    };
    device_form::result(&browser, &headers, "Import these certificates?", content)
}

/// Renders the rejected certificates, and then the new ones.
fn effects(browser: &ConsoleSession, bundle: &Bundle, done: &v1::ImportCertificatesResponse) -> Html {
    let rejected = done.rejected.iter().map(|one| {
        (one.index, html! { strong { "Rejected: " } (remedy::in_selected_tenant(browser, &one.reason)) })
    });
    let imported = done.imported.iter().map(|one| {
        let others = parts::counted(one.certificates_before.into(), "other certificate");
        (
            one.index,
            html! { "For device " (one.device) @if one.certificates_before > 0 { ", which has " (others) } },
        )
    });
    let rows: Vec<_> = rejected
        .chain(imported)
        .filter_map(|(index, effect)| {
            let parsed = &bundle.leaves.get(index as usize)?.parsed;
            Some([parts::cell(&parsed.subject_text), parts::time(parsed.not_after.0.into()), effect])
        })
        .collect();
    html! { @if !rows.is_empty() { (parts::table("Dry run", ["Certificate", "Valid until", "Effect"], rows)) } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_may_revoke_its_own_certificates_is_recognized() {
        let block = pem::encode(pem::CERTIFICATE, b"der");
        assert!(!may_hold_denials(
            format!("\u{feff}{block}subject=a\n{block}").replace('\n', "\r\n").as_bytes()
        ));
        for text in [
            format!("certificate,status\n\"{block}\",revoked"),
            format!("[{{\"status\": \"REVOKED\", \"pem\": {block:?}}}]"),
            block.clone() + &pem::encode("X509 CRL", b"der"),
        ] {
            assert!(may_hold_denials(text.as_bytes()), "{text}");
        }
    }

    #[test]
    fn a_file_is_not_copied_for_each_of_its_certificates() {
        let key = rcgen::KeyPair::generate().expect("a key");
        // All have the same subject, so the CA may be above each leaf.
        let certificate = |names: Vec<String>, is_ca| {
            let mut params = rcgen::CertificateParams::new(names).expect("names");
            params.is_ca = is_ca;
            pem::encode(pem::CERTIFICATE, params.self_signed(&key).expect("a certificate").der())
        };
        let cost = |count: usize| {
            let names = (0..count).map(|number| format!("{}.example", number.to_string().repeat(20)));
            let mut file =
                certificate(names.clone().collect(), rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained));
            file.extend(names.map(|name| certificate(vec![name], rcgen::IsCa::NoCa)));
            let used = allocation_counter::measure(|| {
                let bundle = Bundle::parse(file.as_bytes()).expect("a bundle");
                let entries = bundle.leaves.iter().map(|leaf| bundle.entry(leaf).expect("an entry"));
                let issuers: Vec<_> = entries.flat_map(|entry| entry.intermediates).collect();
                assert_eq!(issuers.len(), count);
                assert!(issuers.iter().all(|issuer| issuer.as_ptr() == issuers[0].as_ptr()));
            });
            used.count_total
        };
        assert!(cost(100) <= 15 * cost(10));
    }
}
