//! Reads the certificates to import from a bundle, JSON, a directory or a table.
use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use revoq_credentials::{DeviceName, Fingerprint, pem, x509};
use revoq_proto::input;
use serde_json::Value;

use super::bundle::{Bundle, NOT_A_MANIFEST};
use super::table::{self, DEVICE_TITLES, Row, Table};
use super::{Findings, Location};
use crate::error::Error;
use crate::source_status::{self, SourceStatus, StatusField};
use crate::{files, json_records};

/// The columns after the first two are those of [`StatusField::ALL`].
const VOCABULARY: [&str; 6] = [
    "certificate cert pem certificatepem certpem certificatefile file filename path",
    DEVICE_TITLES,
    StatusField::ALL[0].titles(),
    StatusField::ALL[1].titles(),
    StatusField::ALL[2].titles(),
    StatusField::ALL[3].titles(),
];
const CERTIFICATE: usize = 0;
/// The files that are read in a directory.
const EXTENSIONS: [&str; 9] = ["pem", "crt", "cer", "cert", "der", "p7b", "p7c", "json", "crl"];
/// The database of `openssl ca`, which is read in a directory too.
const INDEX_FILE: &str = "index.txt";
const FILE_MIB_MAX: u64 = 512;

const DENYING_TEXT: &str = "this line marks a certificate as denied, but a status is read only from JSON and CSV: \
                            export one of those, such as with `aws --output json`";

/// How to read a list of certificates.
#[derive(Clone, Copy, Debug, Default)]
pub struct CertificateListOptions<'a> {
    /// Whether a CA certificate outside a table can belong to a device.
    pub allows_ca: bool,
    /// Unless empty, the input must be manifests that were signed with the keys of these DER certificates.
    pub manifest_signers: &'a [Vec<u8>],
}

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
    /// Whether the source denies it.
    pub status: SourceStatus,
}

/// Returns the distinct, valid certificates at `path`.
///
/// # Errors
/// [`Error::File`].
pub fn read_certificates(
    path: &Path,
    options: CertificateListOptions<'_>,
    findings: &mut Findings,
) -> Result<Vec<ListedCertificate>, Error> {
    if path.is_dir() {
        return from_directory(path, options, findings);
    }
    let content = files::read_large(path, FILE_MIB_MAX)?;
    if !has_extension(path, &["csv", "tsv"]) && !input::pem_text(&content).is_ok_and(|text| is_table(&text)) {
        return Ok(parse_certificates(path, &content, options, findings));
    }
    if !options.manifest_signers.is_empty() {
        findings.reject(Location::of(path), NOT_A_MANIFEST);
        return Ok(Vec::new());
    }
    Ok(from_table(path, &input::text(&content).map_err(Error::file("read", path))?, findings))
}

/// Like [`read_certificates`], for the content of one file that is not a table.
pub fn parse_certificates(
    path: &Path,
    content: &[u8],
    options: CertificateListOptions<'_>,
    findings: &mut Findings,
) -> Vec<ListedCertificate> {
    let mut bundle = Bundle::new(options);
    if !add_file(&mut bundle, path, content, findings) {
        findings.reject(
            Location::of(path),
            "the JSON has no PEM certificate, and is not a secure element manifest",
        );
    }
    bundle.leaves(findings)
}

fn from_directory(
    path: &Path,
    options: CertificateListOptions<'_>,
    findings: &mut Findings,
) -> Result<Vec<ListedCertificate>, Error> {
    let mut bundle = Bundle::new(options);
    let mut others = Vec::new();
    let mut unrelated = Vec::new();
    for file in files_below(path)? {
        if file.ends_with(INDEX_FILE) {
            bundle.denials.add_index(
                &input::text(&files::read_large(&file, FILE_MIB_MAX)?).map_err(Error::file("read", &file))?,
            );
        } else if !has_extension(&file, &EXTENSIONS) {
            others.push(Location::of(&file));
        } else if !add_file(&mut bundle, &file, &files::read_large(&file, FILE_MIB_MAX)?, findings) {
            unrelated.push(Location::of(&file));
        }
    }
    findings.skipped(&others, "file", &format!("not ending in .{}", EXTENSIONS.join(", .")));
    findings.skipped(&unrelated, "JSON file", "without a certificate");
    Ok(bundle.leaves(findings))
}

fn has_extension(path: &Path, extensions: &[&str]) -> bool {
    path.extension().is_some_and(|found| extensions.iter().any(|one| found.eq_ignore_ascii_case(one)))
}

/// One title is not enough in PEM text, where OpenSSL prints `Certificate:` above each block.
fn is_table(text: &str) -> bool {
    let is_enough = |table: Table<6>| table.known_columns() > 1 || !source_status::has_pem(text);
    !json_records::is_json(text) && Table::find(text, VOCABULARY).is_some_and(is_enough)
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

/// Returns false for JSON that has nothing to do with certificates.
fn add_file(bundle: &mut Bundle<'_>, path: &Path, content: &[u8], findings: &mut Findings) -> bool {
    let file = Location::of(path);
    if pem::is_der(content) {
        match pem::der_or_pem("DER", pem::CERTIFICATE, content) {
            Ok(_) if has_extension(path, &["crl"]) => bundle.add_crl(file, content, findings),
            Ok(_) => bundle.add_der(file, content.to_vec(), SourceStatus::Accepted, findings),
            Err(error) => findings.reject(file, error),
        }
        return true;
    }
    // The names in JSON must be decoded exactly.
    let text = input::pem_text(content)
        .and_then(|text| if json_records::is_json(&text) { input::text(content) } else { Ok(text) });
    let text = match text {
        Ok(text) => text,
        // The file may hold a denial, so it cannot be skipped.
        Err(error) => {
            findings.reject_status(file, error.to_string());
            return true;
        }
    };
    if json_records::is_json(&text) {
        match json_records::parse(&text) {
            Ok(records) => return add_records(bundle, &file, &records, findings),
            Err((line, reason)) => findings.reject_status(file.at(line), reason),
        }
    } else if let Some(line) = source_status::denying_line(&text) {
        findings.reject_status(file.at(line), DENYING_TEXT);
    } else if !bundle.add_pem(|line| file.at(line), &text, SourceStatus::Accepted, findings) {
        if has_extension(path, &["json"]) {
            return false;
        }
        findings.reject(file, "expected PEM, DER, PKCS#7, JSON, or CSV with a `certificate` column");
    }
    true
}

/// Returns whether any record concerns a certificate.
fn add_records(
    bundle: &mut Bundle<'_>,
    file: &Location,
    records: &[(usize, Value)],
    findings: &mut Findings,
) -> bool {
    let mut others = Vec::new();
    for (line, record) in records {
        let location = file.at(*line);
        if !bundle.add_json(&location, record, findings) {
            others.push(location);
        }
    }
    let is_relevant = others.len() < records.len();
    if is_relevant {
        findings.skipped(&others, "JSON record", "without a certificate");
    }
    is_relevant
}

fn from_table(path: &Path, text: &str, findings: &mut Findings) -> Vec<ListedCertificate> {
    let file = Location::of(path);
    let Some(table) = Table::find(text, VOCABULARY).filter(|table| table.title(CERTIFICATE).is_some()) else {
        findings
            .reject(file, "no column is titled `certificate`: add a header, such as `device,certificate`");
        return Vec::new();
    };
    let mut listed = Vec::<ListedCertificate>::new();
    let mut seen = HashMap::new();
    let mut duplicates = Vec::new();
    for Row { location, cells: [certificate, device, cells @ ..], ignored_denial } in
        table.rows(&file, text, findings)
    {
        let fields = StatusField::ALL.into_iter().zip(cells).zip(2..);
        let status =
            source_status::worst(fields.filter_map(|(field, column)| table.title(column).map(|_| field)));
        let status = status.map_err(str::to_owned).and_then(|status| {
            ignored_denial.filter(|_| status == SourceStatus::Accepted).map_or(Ok(status), Err)
        });
        findings.may_hide_denial |= status.is_err();
        match status.and_then(|status| from_row(location.clone(), &certificate, &device, status)) {
            Err(reason) => findings.reject(location, reason),
            Ok(entry) => match *seen.entry(Fingerprint::of(&entry.der)).or_insert(listed.len()) {
                new if new == listed.len() => listed.push(entry),
                first if listed[first].device == entry.device => {
                    listed[first].status = entry.status.max(listed[first].status);
                    duplicates.push(location);
                }
                first => findings.reject(
                    location,
                    format!("line {} gives this certificate to another device", listed[first].location.line),
                ),
            },
        }
    }
    findings.skipped(&duplicates, "duplicate", "of earlier rows");
    listed
}

/// `certificate` is PEM, DER in base64, or a path relative to the table.
fn from_row(
    location: Location,
    certificate: &str,
    device: &str,
    status: SourceStatus,
) -> Result<ListedCertificate, String> {
    let device = (!device.is_empty()).then(|| table::device(device)).transpose()?;
    let content = match STANDARD.decode(certificate.split_whitespace().collect::<String>()) {
        _ if certificate.is_empty() => return Err("the row has no certificate".to_owned()),
        _ if !pem::decode_each(certificate).is_empty() => certificate.as_bytes().to_vec(),
        Ok(der) if matches!(der[..], [0x30, 0x81..=0x84, ..]) => der,
        _ => input::read(&location.file.with_file_name("").join(certificate.replace('\\', "/")))
            .map_err(|error| format!("`{certificate:.40}` is not PEM, base64 or a readable file: {error}"))?,
    };
    if files::denying_line(&content).map_err(|error| error.to_string())?.is_some()
        && status == SourceStatus::Accepted
    {
        return Err(
            "the certificate's file marks it as denied: give its status in a `status` column".to_owned()
        );
    }
    let mut chain = pem::der_or_all_pem("in the certificate", pem::CERTIFICATE, &content)
        .map_err(|error| error.to_string())?;
    chain.iter().try_for_each(|der| x509::parse(der).map(drop)).map_err(|error| error.to_string())?;
    Ok(ListedCertificate { location, der: chain.remove(0), intermediates: chain.into(), device, status })
}
