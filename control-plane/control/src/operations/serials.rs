//! Which certificate a serial number means.
//!
//! An issuer's name and a number may name several certificates. An authority that is renewed with a new key keeps its name, `10`
//! may be ten or sixteen, and the first release stored some names in another way. The replica that is asked looks at the rows
//! and finds the one that is meant. The command then names it by its id, which every release understands.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use revoq_credentials::query::Selection;
use revoq_credentials::{Certificate, Issuer, Operation, Refusal, Selector, Serial, TenantName, query, x509};
use revoq_rows::{ReadError, Reader};
use tracing::warn;

use super::Operations;
use crate::access::Permit;
use crate::blocking::off_the_workers;
use crate::error::Error;
use crate::signer::device;

/// Certificates that a message lists.
const LISTED_MAX: usize = 5;

/// A selector as it was asked for.
#[derive(Clone)]
pub(crate) struct Asked {
    pub(crate) selector: Selector,
    /// What the digits of a serial number are in hexadecimal, where they may be that.
    pub(crate) in_hexadecimal: Option<Serial>,
    /// With a serial number, the issuer's certificate, DER: only what its key signed is meant.
    pub(crate) issuer_certificate: Option<Vec<u8>>,
}

/// What a selector names.
pub(super) struct Named {
    pub(super) selector: Selector,
    /// Of the two numbers that the digits of a serial number could be, the one that names something.
    pub(super) serial: Option<Serial>,
}

impl Operations {
    /// What a selector names, as far as the caller may see it.
    pub(super) async fn named(&self, permit: Permit<'_>, asked: Asked) -> Result<Named, Error> {
        let named = self.search(permit, asked).await?;
        if let Some(tenant) = permit.tenant() {
            expect_within(&self.read(permit).await?, &named.selector, tenant)?;
        }
        Ok(named)
    }

    async fn search(&self, permit: Permit<'_>, asked: Asked) -> Result<Named, Error> {
        let Asked { selector, in_hexadecimal, issuer_certificate: signer } = asked;
        let Selector::Serial { issuer, serial } = selector else {
            return Ok(Named { selector, serial: None });
        };
        signer.as_deref().map(device::parse).transpose()?;
        let search = Search { issuer, serial, in_hexadecimal, signer, scope: permit.tenant().cloned() };
        let reader = self.read(permit).await?;
        // Signatures are verified.
        off_the_workers(move || search.find(&reader)).await
    }

    /// As [`Operations::named`], for a change. What is refused here becomes no command, and is in the audit log all the same.
    pub(super) async fn named_for(
        &self,
        permit: Permit<'_>,
        action: &str,
        asked: Asked,
    ) -> Result<Named, Error> {
        let subject = text(&asked.selector);
        let named = self.named(permit, asked).await;
        let (code, error) = match &named {
            Err(error @ Error::NotFound { .. }) => ("not_found", error),
            Err(error @ Error::Precondition(_)) => ("failed_precondition", error),
            _ => return named,
        };
        let refusal = Operation::RecordRefusal {
            action: action.to_owned(),
            subject,
            code: code.to_owned(),
            detail: error.to_string(),
        };
        if let Err(error) = self.change(permit, refusal).await {
            warn!(%error, "a refused change of state is not in the audit log");
        }
        named
    }
}

/// Rejects a selector that matches anything outside the tenant, with the same error as one that matches nothing.
fn expect_within(reader: &dyn Reader, selector: &Selector, own: &TenantName) -> Result<(), Error> {
    let is_within = match selector.tenant() {
        Some(tenant) => tenant == own,
        None => match query::select(reader, selector) {
            Ok(Selection::Credentials { credentials, .. }) => {
                credentials.iter().all(|credential| credential.tenant() == own)
            }
            Ok(_) | Err(revoq_credentials::Error::Refused(Refusal::NotFound { .. })) => false,
            Err(error) => return Err(error.into()),
        },
    };
    if is_within {
        return Ok(());
    }
    Err(Error::NotFound { what: "credential of your tenant that matches", value: text(selector) })
}

/// A selector in words: an issuer by its name, also where it was given as DER.
pub(super) fn text(selector: &Selector) -> String {
    match selector {
        Selector::Serial { issuer, serial } => {
            format!("certificate {serial} of issuer {}", issuer_name(issuer))
        }
        other => other.to_string(),
    }
}

fn issuer_name(issuer: &Issuer) -> String {
    match issuer {
        Issuer::Der(der) => x509::name_text_of(der).unwrap_or_else(|| issuer.to_string()),
        Issuer::Text(text) => text.clone(),
    }
}

/// The first of some certificates, each with its device.
pub(super) fn list<'a>(certificates: impl ExactSizeIterator<Item = &'a Certificate>) -> String {
    let more = certificates.len().saturating_sub(LISTED_MAX);
    let one = |of: &Certificate| format!("certificate {} of device {}/{}", of.id, of.tenant, of.device);
    let first: Vec<String> = certificates.take(LISTED_MAX).map(one).collect();
    let more = if more == 0 { String::new() } else { format!(" and {more} more") };
    first.join(", ") + &more
}

/// For the certificate of a serial number.
struct Search {
    issuer: Issuer,
    serial: Serial,
    in_hexadecimal: Option<Serial>,
    signer: Option<Vec<u8>>,
    /// Certificates of other tenants do not match.
    scope: Option<TenantName>,
}

/// The certificates of one number.
struct Found {
    serial: Serial,
    certificates: Vec<Certificate>,
    /// Whether name and number alone name these and no others, to every release.
    is_plain: bool,
}

impl Search {
    fn find(&self, reader: &dyn Reader) -> Result<Named, Error> {
        let mut found = Vec::new();
        for serial in std::iter::once(&self.serial).chain(&self.in_hexadecimal) {
            found.push(self.with_serial(reader, serial)?);
        }
        found.retain(|found| !found.certificates.is_empty());
        match found.as_slice() {
            [] => Err(Error::NotFound { what: "certificate with serial number", value: self.to_string() }),
            [found] => {
                let serial = self.in_hexadecimal.is_some().then(|| found.serial.clone());
                Ok(Named { selector: self.selector(found)?, serial })
            }
            several => {
                let numbers: Vec<String> = several.iter().map(|found| found.serial.to_string()).collect();
                let meaning =
                    |found: &Found| format!("{} is {}", found.serial, list(found.certificates.iter()));
                let meanings: Vec<String> = several.iter().map(meaning).collect();
                Err(Error::Precondition(format!(
                    "the serial number can be read in two ways, and both are there: {}; say which, {}",
                    meanings.join("; "),
                    numbers.join(" or ")
                )))
            }
        }
    }

    fn with_serial(&self, reader: &dyn Reader, serial: &Serial) -> Result<Found, ReadError> {
        let named = |issuer: &Issuer| query::certificates_by_serial(reader, issuer, serial);
        let mut found: BTreeMap<_, _> = named(&self.issuer)?.into_iter().map(|one| (one.id, one)).collect();
        let plain: BTreeSet<_> = found.keys().copied().collect();
        if let Issuer::Text(text) = &self.issuer {
            for spelling in x509::spellings(text) {
                found.extend(named(&Issuer::Text(spelling))?.into_iter().map(|one| (one.id, one)));
            }
        }
        if let Some(signer) = &self.signer {
            found.retain(|_, certificate| x509::is_signed_by(&certificate.der, signer));
        }
        if let Some(scope) = &self.scope {
            found.retain(|_, certificate| certificate.tenant == *scope);
        }
        let is_plain = found.keys().eq(&plain);
        Ok(Found { serial: serial.clone(), certificates: found.into_values().collect(), is_plain })
    }

    fn selector(&self, found: &Found) -> Result<Selector, Error> {
        match found.certificates.as_slice() {
            // By its id also where the name would do: another of that name may be registered at this moment.
            [one] if self.signer.is_some() || self.scope.is_some() || !found.is_plain => {
                Ok(Selector::Id(one.id))
            }
            _ if found.is_plain => {
                Ok(Selector::Serial { issuer: self.issuer.clone(), serial: found.serial.clone() })
            }
            several => Err(Error::Precondition(format!(
                "{} certificates have serial number {self}, and other authorities of that name have issued more: name each \
                 by its id: {}",
                several.len(),
                list(several.iter())
            ))),
        }
    }
}

impl fmt::Display for Search {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.serial)?;
        if let Some(other) = &self.in_hexadecimal {
            write!(f, " or {other}")?;
        }
        write!(f, " of issuer {}", issuer_name(&self.issuer))?;
        if self.signer.is_some() {
            f.write_str(", signed by the key of the given certificate")?;
        }
        Ok(())
    }
}
