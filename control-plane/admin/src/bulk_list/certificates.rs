//! Reads the certificates to import from a bundle, a directory or a table.
use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use revoq_credentials::{DeviceName, Fingerprint, x509};
use revoq_proto::{input, pem};

use super::bundle::Bundle;
use super::table::{self, DEVICE_TITLES, Table};
use super::{Findings, Location};
use crate::error::Error;
use crate::files;

const VOCABULARY: [&str; 2] =
    ["certificate cert pem certificatepem certpem certificatefile file filename path", DEVICE_TITLES];
const CERTIFICATE: usize = 0;
/// The files that are read in a directory.
const EXTENSIONS: [&str; 5] = ["pem", "crt", "cer", "cert", "der"];
const FILE_MIB_MAX: u64 = 512;

/// A certificate to import.
#[derive(Debug)]
pub struct ListedCertificate {
    /// Where it was found.
    pub location: Location,
    /// The certificate.
    pub der: Vec<u8>,
    /// The CA certificates that may be above it.
    pub intermediates: Arc<[Vec<u8>]>,
    /// The device, if a table names it.
    pub device: Option<DeviceName>,
}

/// Returns the distinct, valid certificates at `path`. Outside a table, a CA certificate can belong to a
/// device only if `allows_ca` is set.
///
/// # Errors
/// [`Error::File`].
pub fn read_certificates(
    path: &Path,
    allows_ca: bool,
    findings: &mut Findings,
) -> Result<Vec<ListedCertificate>, Error> {
    let mut bundle = Bundle::default();
    if path.is_dir() {
        let (wanted, others): (Vec<_>, Vec<_>) =
            files_below(path)?.into_iter().partition(|file| has_extension(file, &EXTENSIONS));
        let others: Vec<_> = others.iter().map(|file| Location::of(file)).collect();
        findings.skipped(&others, "file", &format!("not ending in .{}", EXTENSIONS.join(", .")));
        for file in wanted {
            add_file(&mut bundle, &file, &files::read_large(&file, FILE_MIB_MAX)?, findings);
        }
    } else {
        let content = files::read_large(path, FILE_MIB_MAX)?;
        if has_extension(path, &["csv", "tsv"]) || is_table(&input::loose_text(&content)) {
            return Ok(from_table(
                path,
                &input::text(&content).map_err(Error::file("read", path))?,
                findings,
            ));
        }
        add_file(&mut bundle, path, &content, findings);
    }
    Ok(bundle.leaves(allows_ca, findings))
}

fn has_extension(path: &Path, extensions: &[&str]) -> bool {
    path.extension().is_some_and(|found| extensions.iter().any(|one| found.eq_ignore_ascii_case(one)))
}

/// One title is not enough in PEM text, where OpenSSL prints `Certificate:` above each block.
fn is_table(text: &str) -> bool {
    Table::find(text, VOCABULARY).is_some_and(|table| table.known_columns() > 1 || !text.contains("BEGIN"))
}

/// Lists a directory recursively and in order, without following links to directories.
fn files_below(directory: &Path) -> Result<Vec<PathBuf>, Error> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).map_err(Error::file("read", directory))? {
        let path = entry.map_err(Error::file("read", directory))?.path();
        if path.is_dir() && !path.is_symlink() {
            found.extend(files_below(&path)?);
        } else {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

fn add_file(bundle: &mut Bundle, path: &Path, content: &[u8], findings: &mut Findings) {
    let file = Location::of(path);
    // No text starts like a long DER sequence.
    if let [0x30, 0x81..=0x84, ..] = content {
        match pem::der_or_pem("DER", pem::CERTIFICATE, content) {
            Ok(der) => bundle.add_der(file, der, findings),
            Err(error) => findings.reject(file, error),
        }
    } else if !bundle.add_pem(&file, &input::loose_text(content), findings) {
        findings.reject(file, "expected PEM, DER, or CSV with a `certificate` column");
    }
}

fn from_table(path: &Path, text: &str, findings: &mut Findings) -> Vec<ListedCertificate> {
    let file = Location::of(path);
    let Some(table) = Table::find(text, VOCABULARY).filter(|table| table.title(CERTIFICATE).is_some()) else {
        findings
            .reject(file, "no column is titled `certificate`: add a header, such as `device,certificate`");
        return Vec::new();
    };
    let (mut listed, mut seen, mut duplicates) =
        (Vec::<ListedCertificate>::new(), HashMap::new(), Vec::new());
    for (location, [certificate, device]) in table.rows(&file, text, findings) {
        match from_row(location.clone(), &certificate, &device) {
            Err(reason) => findings.reject(location, reason),
            Ok(entry) => match listed.get(*seen.entry(Fingerprint::of(&entry.der)).or_insert(listed.len())) {
                None => listed.push(entry),
                Some(first) if first.device == entry.device => duplicates.push(location),
                Some(first) => findings.reject(
                    location,
                    format!("line {} gives this certificate to another device", first.location.line),
                ),
            },
        }
    }
    findings.skipped(&duplicates, "duplicate", "of earlier rows");
    listed
}

/// `certificate` is PEM, DER in base64, or a path relative to the table.
fn from_row(location: Location, certificate: &str, device: &str) -> Result<ListedCertificate, String> {
    let device = (!device.is_empty()).then(|| table::device(device)).transpose()?;
    let content = match STANDARD.decode(certificate.split_whitespace().collect::<String>()) {
        _ if certificate.is_empty() => return Err("the row has no certificate".to_owned()),
        _ if !pem::decode_each(certificate).is_empty() => certificate.as_bytes().to_vec(),
        Ok(der) if matches!(der[..], [0x30, 0x81..=0x84, ..]) => der,
        _ => input::read(&location.file.with_file_name("").join(certificate.replace('\\', "/")))
            .map_err(|error| format!("`{certificate:.40}` is not PEM, base64 or a readable file: {error}"))?,
    };
    let mut chain = pem::der_or_all_pem("in the certificate", pem::CERTIFICATE, &content)
        .map_err(|error| error.to_string())?;
    chain.iter().try_for_each(|der| x509::parse(der).map(drop)).map_err(|error| error.to_string())?;
    Ok(ListedCertificate { location, der: chain.remove(0), intermediates: chain.into(), device })
}
