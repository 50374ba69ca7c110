//! Reads the CA certificates and CRLs with which mosquitto verifies clients.

use std::collections::BTreeMap;
use std::path::PathBuf;

use revoq_credentials::pem;
use revoq_credentials::x509::{self, ParsedCertificate};
use revoq_proto::v1;
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, SubjectPublicKeyInfo};

use super::SourceFiles;
use super::config::Directive;
use super::findings::{Finding, Findings, Place};
use super::users::{PLAIN, USER_LABEL, digest};

/// The name prefix of imported authorities, CRL sources and bridges.
pub(super) const PREFIX: &str = "mosquitto-";

/// A CA to trust.
pub(super) struct TrustedAuthority {
    pub(super) name: String,
    pub(super) der: Vec<u8>,
    pub(super) crl: Option<Vec<u8>>,
    /// `None` if mosquitto accepts no client certificate of this CA.
    pub(super) first_use: Option<v1::FirstUse>,
    parsed: ParsedCertificate,
    place: Place,
}

/// Reads the files of `cafile`, `capath` and `crlfile`. Issuers precede the CAs that they signed.
pub(super) fn read(
    files: &dyn SourceFiles,
    directives: &[Directive],
    findings: &mut Findings,
) -> Vec<TrustedAuthority> {
    let mut found = BTreeMap::new();
    let mut crls = BTreeMap::new();
    for directive in directives {
        for (place, pem::Block { label, der }) in blocks(files, directive, findings) {
            match label.as_str() {
                "X509 CRL" => drop(crls.insert(der, place)),
                pem::CERTIFICATE if directive.name != "crlfile" => drop(found.insert(der, place)),
                _ => findings.skip(Finding::new(
                    &place,
                    &directive.name,
                    format!("a {label} is not used here"),
                )),
            }
        }
    }
    let parsed =
        found.into_iter().filter_map(|(der, place)| findings.require(authority(der, place))).collect();
    let mut authorities = anchored(parsed, findings);
    let crlfile = directives.iter().find(|directive| directive.name == "crlfile");
    for (der, place) in crls {
        if crlfile.is_none() {
            findings.skip(Finding::new(&place, "CRL", "mosquitto checks CRLs only with crlfile"));
        } else if let Err(reason) = assign_crl(&mut authorities, &der) {
            findings.refuse(Finding::new(&place, "CRL", reason));
        }
    }
    for authority in &mut authorities {
        // With crlfile, OpenSSL rejects a certificate unless it has a CRL of that certificate's own issuer.
        if crlfile.is_some() && authority.crl.is_none() {
            let reason = "the CA has no CRL, so client certificates that it signed stay rejected";
            findings.skip(Finding::new(&authority.place, "certificate", reason));
        } else {
            authority.first_use = Some(first_use(crlfile.is_some()));
        }
    }
    if let Some(first) = directives.first().filter(|_| authorities.iter().all(|it| it.first_use.is_none())) {
        findings.refuse(first.finding("found no root CA in PEM format, or crlfile has no CRL for any CA"));
    }
    let renewal = "the file is not watched; import it again before the CRL expires, or its CA is locked out";
    findings.differences.extend(crlfile.map(|directive| directive.finding(renewal)));
    authorities
}

fn first_use(direct_only: bool) -> v1::FirstUse {
    let labels = vec![v1::Label { key: USER_LABEL.to_owned(), value: PLAIN.to_owned() }];
    v1::FirstUse {
        needs_approval: false,
        device: "${cn}".to_owned(),
        labels,
        existing_devices: true,
        direct_only,
        ..Default::default()
    }
}

pub(super) fn blocks(
    files: &dyn SourceFiles,
    directive: &Directive,
    findings: &mut Findings,
) -> Vec<(Place, pem::Block)> {
    let mut blocks = Vec::new();
    let paths = paths(files, directive).map_err(|error| directive.finding(error));
    for path in findings.require(paths).unwrap_or_default() {
        let text = findings.require(files.text(&path).map_err(|error| directive.finding(error)));
        for (line, block) in pem::decode_each(&text.unwrap_or_default()) {
            let place = Place::new(&path, line);
            let block = findings.require(block.map_err(|error| Finding::new(&place, &directive.name, error)));
            blocks.extend(block.map(|block| (place, block)));
        }
    }
    blocks
}

fn paths(files: &dyn SourceFiles, directive: &Directive) -> Result<Vec<PathBuf>, String> {
    let path = files.locate(&directive.value);
    if !directive.name.ends_with("capath") {
        return Ok(vec![path]);
    }
    // OpenSSL finds only the names that `openssl rehash` creates, such as 5ad8a5d6.0 and 5ad8a5d6.r0.
    let is_hashed = |name: &String| {
        name.split_once('.').is_some_and(|(hash, number)| {
            let is_hash = hash.len() == 8 && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
            is_hash && number.strip_prefix('r').unwrap_or(number).parse::<u8>().is_ok()
        })
    };
    Ok(files.names(&path)?.into_iter().filter(is_hashed).map(|name| path.join(name)).collect())
}

fn authority(der: Vec<u8>, place: Place) -> Result<TrustedAuthority, Finding> {
    let parsed = x509::parse(&der).map_err(|error| Finding::new(&place, "certificate", error.to_string()))?;
    Ok(TrustedAuthority {
        name: format!("{PREFIX}{}", digest(&der)),
        der,
        crl: None,
        first_use: None,
        parsed,
        place,
    })
}

/// Keeps the CAs that lead to a root. Unlike Revoq, mosquitto does not trust an intermediate on its own.
fn anchored(mut rest: Vec<TrustedAuthority>, findings: &mut Findings) -> Vec<TrustedAuthority> {
    let mut kept: Vec<TrustedAuthority> = Vec::new();
    loop {
        let is_anchored = |it: &mut TrustedAuthority| {
            let signs = |by: &TrustedAuthority| {
                by.parsed.subject == it.parsed.issuer && x509::is_signed_by(&it.der, &by.der)
            };
            it.parsed.is_ca && (it.parsed.subject == it.parsed.issuer || kept.iter().any(signs))
        };
        let next: Vec<_> = rest.extract_if(.., is_anchored).collect();
        if next.is_empty() {
            break;
        }
        kept.extend(next);
    }
    for TrustedAuthority { parsed, place, .. } in rest {
        let reason = if parsed.is_ca { "its root CA is not listed" } else { "it lacks CA:TRUE" };
        findings.skip(Finding::new(&place, "certificate", reason));
    }
    kept
}

fn assign_crl(authorities: &mut [TrustedAuthority], der: &[u8]) -> Result<(), &'static str> {
    let (_, crl) = CertificateRevocationList::from_der(der).map_err(|_| "it is malformed")?;
    let is_signer = |it: &&mut TrustedAuthority| {
        it.parsed.subject == crl.issuer().as_raw()
            && SubjectPublicKeyInfo::from_der(&it.parsed.spki)
                .is_ok_and(|(_, key)| crl.verify_signature(&key).is_ok())
    };
    let mut result = Err("no trusted CA signed it; add its issuer to cafile");
    for signer in authorities.iter_mut().filter(is_signer) {
        if signer.crl.replace(der.to_vec()).is_some() {
            return Err("its CA has several CRLs; keep only the newest");
        }
        result = Ok(());
    }
    result
}
