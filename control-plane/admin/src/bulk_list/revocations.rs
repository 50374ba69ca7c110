//! Parses a list of fingerprints, serial numbers or devices to revoke.
use std::collections::HashSet;

use clap::ValueEnum;
use revoq_credentials::{DeviceName, Fingerprint, Serial};

use super::table::{self, DEVICE_TITLES, Table, check_not_rounded};
use super::{Findings, Location};

const VOCABULARY: [&str; 4] = [
    "fingerprint fingerprints sha256 sha256fingerprint fingerprintsha256 certificatefingerprint thumbprint sha256thumbprint",
    "serial serials serialnumber serialno certificateserial certificateserialnumber serialhex serialnumberhex \
     serialhexadecimal serialnumberhexadecimal serialdec serialnumberdec serialdecimal serialnumberdecimal",
    "issuer issuername issuerdn",
    DEVICE_TITLES,
];
const FINGERPRINT: usize = 0;
const SERIAL: usize = 1;

/// The number of significant digits that spreadsheets keep.
const SPREADSHEET_DIGITS: usize = 15;

/// The base of the serial numbers in a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum SerialFormat {
    /// Hexadecimal, as openssl prints serial numbers
    Hex,
    /// Decimal
    Decimal,
}

/// Command-line options for reading a list.
#[derive(Clone, Copy, Debug, Default)]
pub struct RevocationListOptions {
    /// Whether the command line names the issuer.
    pub has_issuer: bool,
    /// The base, unless the header declares it.
    pub serial_format: Option<SerialFormat>,
}

/// The object that one row revokes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum RevocationTarget {
    /// A registered certificate.
    Fingerprint(Fingerprint),
    /// A serial number, with the name of its issuer unless the command line has it.
    Serial(Option<String>, Serial),
    /// A device, with all its credentials.
    Device(DeviceName),
}

/// Reads a list whose lines end in `\n`, and returns its distinct, valid entries.
pub fn parse_revocations(
    file: &Location,
    text: &str,
    mut options: RevocationListOptions,
    findings: &mut Findings,
) -> Vec<(Location, RevocationTarget)> {
    let table = Table::find(text, VOCABULARY).unwrap_or_else(|| {
        let (column, noun) =
            if options.has_issuer { (SERIAL, "serial numbers") } else { (FINGERPRINT, "fingerprints") };
        findings.notes.push(format!(
            "No header names a fingerprint, serial or device column, so the lines are read as {noun}."
        ));
        Table::single(column)
    });
    match serial_format(table.title(SERIAL).as_deref(), options) {
        Ok(format) => options.serial_format = format,
        Err(reason) => findings.reject(file.clone(), reason),
    }
    let rows =
        Vec::from_iter(table.rows(file, text, findings).into_iter().map(|row| (row.location, row.cells)));
    check_precision(&rows, findings);
    // In an inventory, the device column only describes the certificate.
    let is_inventory = rows.iter().any(|(_, [fingerprint, serial, _, device])| {
        !(device.is_empty() || fingerprint.is_empty() && serial.is_empty())
    });
    if is_inventory {
        findings.notes.push("The rows identify certificates, so their devices are not revoked.".to_owned());
    }
    let mut entries = Vec::new();
    let mut seen = HashSet::new();
    let mut repeated = Vec::new();
    for (location, cells) in rows {
        match target(cells, options, is_inventory) {
            Ok(target) if seen.insert(target.clone()) => entries.push((location, target)),
            Ok(_) => repeated.push(location),
            Err(reason) => findings.reject(location, reason),
        }
    }
    findings.skipped(&repeated, "duplicate", "of earlier entries");
    if entries.is_empty() && findings.errors.is_empty() {
        findings.reject(file.clone(), "the file has no entries");
    }
    entries
}

fn serial_format(
    title: Option<&str>,
    options: RevocationListOptions,
) -> Result<Option<SerialFormat>, &'static str> {
    let declared = match title {
        None if options.has_issuer || options.serial_format.is_some() => {
            return Err("--issuer and --serial-format need serial numbers: title their column `serial`");
        }
        Some(title) if title.contains("hex") => SerialFormat::Hex,
        Some(title) if title.contains("dec") => SerialFormat::Decimal,
        _ => return Ok(options.serial_format),
    };
    match options.serial_format {
        Some(given) if given != declared => Err("--serial-format contradicts the header: leave it out"),
        _ => Ok(Some(declared)),
    }
}

fn target(
    [fingerprint, number, issuer, device]: [String; 4],
    options: RevocationListOptions,
    is_inventory: bool,
) -> Result<RevocationTarget, String> {
    if !fingerprint.is_empty() {
        check_not_rounded(&fingerprint)?;
        // OpenSSL prints `sha256 Fingerprint=AB:CD:…`.
        let labelled =
            fingerprint.split_once('=').filter(|(label, _)| label.eq_ignore_ascii_case("sha256 fingerprint"));
        let digits = digits(labelled.map_or(&fingerprint, |(_, digits)| digits));
        return digits.parse().map(RevocationTarget::Fingerprint).map_err(|error| error.to_string());
    }
    if !number.is_empty() {
        let serial = serial(&number, options.serial_format)?;
        return match (issuer.is_empty(), options.has_issuer) {
            (true, true) => Ok(RevocationTarget::Serial(None, serial)),
            (false, false) => Ok(RevocationTarget::Serial(Some(issuer), serial)),
            (true, false) => {
                Err("the serial number has no issuer: fill an `issuer` column, or give --issuer".to_owned())
            }
            (false, true) => {
                Err("the row names its issuer: leave out --issuer, or remove the column".to_owned())
            }
        };
    }
    if device.is_empty() || is_inventory {
        return Err("the row does not identify what to revoke: complete or remove it".to_owned());
    }
    table::device(&device).map(RevocationTarget::Device)
}

/// Removes the apostrophe that marks a number as text, and writes the separators between bytes as colons.
fn digits(text: &str) -> String {
    let text = text.strip_prefix('\'').unwrap_or(text).to_ascii_lowercase();
    let is_bytes = text.split([' ', '-']).all(|group| group.len() == 2);
    if is_bytes { text.replace([' ', '-'], ":") } else { text }
}

fn serial(text: &str, format: Option<SerialFormat>) -> Result<Serial, String> {
    check_not_rounded(text)?;
    let digits = digits(text);
    let marked = digits.strip_prefix("0x").or_else(|| digits.strip_prefix("serial="));
    let format = if marked.is_some() {
        Some(SerialFormat::Hex)
    } else {
        format.or(digits.contains(':').then_some(SerialFormat::Hex))
    };
    let digits = marked.unwrap_or(&digits);
    let parsed = match format {
        None => {
            return Err(
                "the file does not declare its serial numbers as hexadecimal or decimal: title the column \
                        `serial_hex` or `serial_decimal`, or give --serial-format"
                    .to_owned(),
            );
        }
        Some(SerialFormat::Hex) if digits.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b':') => {
            format!("0x{digits}").parse().ok()
        }
        Some(SerialFormat::Decimal) if digits.bytes().all(|byte| byte.is_ascii_digit()) => {
            // Without its padding, a number that is too long for decimal cannot pass as hexadecimal.
            format!("0{}", digits.trim_start_matches('0')).parse().ok().filter(|_| !digits.is_empty())
        }
        Some(_) => None,
    };
    let base = if format == Some(SerialFormat::Hex) { "hexadecimal" } else { "decimal" };
    parsed.ok_or_else(|| format!("`{text:.64}` is not a {base} serial number of at most 20 bytes"))
}

/// Rejects long numbers if all of them end in the zeros with which a spreadsheet replaces lost digits.
fn check_precision(rows: &[(Location, [String; 4])], findings: &mut Findings) {
    let used = rows.iter().filter(|(_, cells)| cells[FINGERPRINT].is_empty());
    let long = used.map(|(location, cells)| (location, &cells[SERIAL])).filter(|(_, number)| {
        number.len() > SPREADSHEET_DIGITS
            && !number.starts_with('0')
            && number.bytes().all(|byte| byte.is_ascii_digit())
    });
    if long.clone().all(|(_, number)| number.trim_end_matches('0').len() <= SPREADSHEET_DIGITS) {
        for (location, number) in long {
            let remedy = "export the column as text or, if the number is right, prefix it with 0";
            findings.reject(
                location.clone(),
                format!("a spreadsheet may have rounded `{number:.64}` to 15 digits: {remedy}"),
            );
        }
    }
}
