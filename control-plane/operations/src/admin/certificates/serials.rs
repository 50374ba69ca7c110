//! Resolves serial numbers to certificates.
//!
//! An issuer name and a serial number may match several certificates: an authority that is renewed with a new
//! key keeps its name, `10` may be ten or sixteen, and the first release stored some names differently. The
//! replica that receives the request finds the intended certificate in its rows. The command then identifies
//! it by id, which every release understands.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use revoq_credentials::{
    Certificate, Issuer, ObjectKind, Refusal, RevocationReason, RevokedSerial, Selector, Serial, State,
    TenantName, x509,
};
use revoq_pki::signer::device;
use revoq_proto::convert::values;
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector as Wire;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::{ReadError, Reader};
use revoq_state::Operation;
use revoq_state::plan::{self, SerialIssuer};
use revoq_state::query::{self, SelectorMatches};
use tracing::warn;

use crate::access::AuthorizationProof;
use crate::admin::AdminOperations;

/// The maximum number of certificates listed in an error message.
const LISTED_MAX: usize = 5;

/// A selector as given in a request.
#[derive(Clone)]
pub(crate) struct RequestedSelector {
    pub(crate) selector: Selector,
    /// The hexadecimal interpretation of a serial number whose digits could be decimal or hexadecimal.
    pub(crate) in_hexadecimal: Option<Serial>,
    /// The issuer's certificate as DER. Restricts a serial number to the certificates signed by its key.
    pub(crate) issuer_certificate: Option<Vec<u8>>,
}

/// A resolved selector.
pub(crate) struct ResolvedSelector {
    pub(crate) selector: Selector,
    /// The interpretation of an ambiguous serial number that matched.
    pub(crate) serial: Option<Serial>,
}

impl AdminOperations {
    /// Resolves a selector within the caller's scope.
    pub(crate) async fn resolve_selector(
        &self,
        permit: AuthorizationProof<'_>,
        requested: RequestedSelector,
    ) -> Result<ResolvedSelector, Error> {
        let resolved = self.search(permit, requested).await?;
        if let Some(tenant) = permit.tenant() {
            ensure_within_tenant(&self.read(permit).await?, &resolved.selector, tenant)?;
        }
        Ok(resolved)
    }

    async fn search(
        &self,
        permit: AuthorizationProof<'_>,
        requested: RequestedSelector,
    ) -> Result<ResolvedSelector, Error> {
        let RequestedSelector { selector, in_hexadecimal, issuer_certificate: signer } = requested;
        let Selector::Serial { issuer, serial } = selector else {
            return Ok(ResolvedSelector { selector, serial: None });
        };
        signer.as_deref().map(device::parse).transpose()?;
        let search =
            SerialNumberSearch { issuer, serial, in_hexadecimal, signer, scope: permit.tenant().cloned() };
        let reader = self.read(permit).await?;
        // The search verifies signatures, which is CPU-intensive.
        run_blocking(move || search.find(&reader)).await
    }

    /// Builds the revocation of a serial number that no registered certificate has, if its issuer is an
    /// external authority or directly below one. Returns `None` for any other selector.
    pub(crate) async fn unregistered_serial_revocation(
        &self,
        permit: AuthorizationProof<'_>,
        requested: &RequestedSelector,
        reason: RevocationReason,
    ) -> Result<Option<RevokedSerial>, Error> {
        let RequestedSelector {
            selector: Selector::Serial { issuer, serial },
            in_hexadecimal,
            issuer_certificate,
        } = requested.clone()
        else {
            return Ok(None);
        };
        let search = SerialNumberSearch {
            issuer,
            serial,
            in_hexadecimal,
            signer: issuer_certificate,
            scope: permit.tenant().cloned(),
        };
        let reader = self.read(permit).await?;
        run_blocking(move || search.unregistered(&reader, reason)).await
    }

    /// Like [`AdminOperations::resolve_selector`], for a change. A refusal here never reaches `apply`, so it is
    /// audited explicitly, with the error's text as its detail.
    pub(crate) async fn resolve_selector_for_change(
        &self,
        permit: AuthorizationProof<'_>,
        action: &str,
        requested: RequestedSelector,
    ) -> Result<ResolvedSelector, Error> {
        let subject = format_selector(&requested.selector);
        let target = Some((&requested.selector).into());
        let resolved = self.resolve_selector(permit, requested).await;
        let (code, error) = match &resolved {
            Err(error @ Error::NotFound { .. }) => ("not_found", error),
            Err(error @ Error::Precondition(_)) => ("failed_precondition", error),
            _ => return resolved,
        };
        let refusal = Operation::RecordRefusal {
            action: action.to_owned(),
            subject,
            code: code.to_owned(),
            detail: error.to_string(),
            target,
        };
        if let Err(error) = self.change(permit, refusal).await {
            warn!(%error, "failed to record a refused state change in the audit log");
        }
        resolved
    }
}

/// Rejects a selector that matches anything outside the tenant, with the same error as for a selector that
/// matches nothing.
fn ensure_within_tenant(reader: &dyn Reader, selector: &Selector, own: &TenantName) -> Result<(), Error> {
    let is_within = match selector.tenant() {
        Some(tenant) => tenant == own,
        None => match query::select(reader, selector) {
            Ok(SelectorMatches::Credentials { credentials, .. }) => {
                credentials.iter().all(|credential| credential.tenant() == own)
            }
            Ok(_) | Err(revoq_state::Error::Refused(Refusal::NotFound { .. })) => false,
            Err(error) => return Err(error.into()),
        },
    };
    if is_within {
        return Ok(());
    }
    Err(Error::NotFound { what: ObjectKind::OwnSelection, value: format_selector(selector) })
}

/// Formats a selector, showing the issuer's name as text even if it was given as DER.
pub(super) fn format_selector(selector: &Selector) -> String {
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

/// Formats up to [`LISTED_MAX`] certificates, each with its device.
pub(crate) fn format_certificates<'a>(
    certificates: impl ExactSizeIterator<Item = &'a Certificate>,
) -> String {
    let more = certificates.len().saturating_sub(LISTED_MAX);
    let one = |of: &Certificate| format!("certificate {} of device {}/{}", of.id, of.tenant, of.device);
    let first: Vec<String> = certificates.take(LISTED_MAX).map(one).collect();
    let more = if more == 0 { String::new() } else { format!(" and {more} more") };
    first.join(", ") + &more
}

/// The certificates of a tenant with this issuer and serial number. `signer` is the issuer's certificate.
pub(super) fn registered_with_serial(
    reader: &dyn Reader,
    tenant: &TenantName,
    issuer: &Issuer,
    signer: Option<&[u8]>,
    serial: &Serial,
) -> Result<Vec<Certificate>, ReadError> {
    let issuer = issuer.clone();
    let signer = signer.map(<[u8]>::to_vec);
    let scope = Some(tenant.clone());
    let search = SerialNumberSearch { issuer, serial: serial.clone(), in_hexadecimal: None, signer, scope };
    Ok(search.with_serial(reader, serial)?.certificates)
}

/// A search for certificates by serial number.
struct SerialNumberSearch {
    issuer: Issuer,
    serial: Serial,
    in_hexadecimal: Option<Serial>,
    signer: Option<Vec<u8>>,
    /// Certificates of other tenants do not match.
    scope: Option<TenantName>,
}

/// The certificates that match one interpretation of the serial number.
struct SerialNumberMatches {
    serial: Serial,
    certificates: Vec<Certificate>,
    /// Whether the issuer name and serial number alone select exactly these certificates in every release.
    is_plain: bool,
}

impl SerialNumberSearch {
    fn find(&self, reader: &dyn Reader) -> Result<ResolvedSelector, Error> {
        let mut found = Vec::new();
        for serial in std::iter::once(&self.serial).chain(&self.in_hexadecimal) {
            found.push(self.with_serial(reader, serial)?);
        }
        found.retain(|found| !found.certificates.is_empty());
        match found.as_slice() {
            [] => Err(Error::NotFound { what: ObjectKind::Serial, value: self.to_string() }),
            [found] => {
                let serial = self.in_hexadecimal.is_some().then(|| found.serial.clone());
                Ok(ResolvedSelector { selector: self.selector(found)?, serial })
            }
            several => {
                let numbers: Vec<String> = several.iter().map(|found| found.serial.to_string()).collect();
                let meaning = |found: &SerialNumberMatches| {
                    format!("{} is {}", found.serial, format_certificates(found.certificates.iter()))
                };
                let meanings: Vec<String> = several.iter().map(meaning).collect();
                Err(Error::Precondition(format!(
                    "the serial number can be read in two ways, and both are there: {}; say which, {}",
                    meanings.join("; "),
                    numbers.join(" or ")
                )))
            }
        }
    }

    fn unregistered(
        self,
        reader: &dyn Reader,
        reason: RevocationReason,
    ) -> Result<Option<RevokedSerial>, Error> {
        if !matches!(self.find(reader), Err(Error::NotFound { .. })) {
            return Ok(None);
        }
        let mut issuers =
            plan::serial_issuers(reader, self.scope.as_ref(), &self.issuer, self.signer.as_deref())?;
        let problem = match (issuers.pop(), &self.in_hexadecimal) {
            (None, _) => return Ok(None),
            (Some(_), Some(other)) => format!("its digits may be decimal or hexadecimal; specify {} or {other}", self.serial),
            (Some(_), None) if !issuers.is_empty() => {
                "several authorities have that name; give the tenant, and the issuer's certificate instead of its name".to_owned()
            }
            (Some(SerialIssuer { tenant, name, key }), None) => {
                return Ok(Some(RevokedSerial { tenant, issuer: name, serial: self.serial, issuer_key: key, reason }));
            }
        };
        Err(Error::Precondition(format!("no registered certificate has serial number {self}, and {problem}")))
    }

    fn with_serial(&self, reader: &dyn Reader, serial: &Serial) -> Result<SerialNumberMatches, ReadError> {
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
        // A deleted predecessor that was registered again passes on the denials of its new row.
        let current: BTreeSet<_> = found
            .values()
            .filter(|one| one.status.state != State::Deleted)
            .map(|one| one.fingerprint)
            .collect();
        found.retain(|_, one| one.status.state != State::Deleted || !current.contains(&one.fingerprint));
        let is_plain = found.keys().eq(&plain);
        Ok(SerialNumberMatches {
            serial: serial.clone(),
            certificates: found.into_values().collect(),
            is_plain,
        })
    }

    fn selector(&self, found: &SerialNumberMatches) -> Result<Selector, Error> {
        match found.certificates.as_slice() {
            // Use the id even if the name is unique now: another match may be registered concurrently.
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
                format_certificates(several.iter())
            ))),
        }
    }
}

impl fmt::Display for SerialNumberSearch {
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

pub(crate) fn parse_selector(wire: v1::Selector) -> Result<RequestedSelector, Error> {
    let selector = Selector::try_from(wire.clone())?;
    let mut requested = RequestedSelector { selector, in_hexadecimal: None, issuer_certificate: None };
    if let Some(Wire::Serial(number)) = wire.selector {
        if !number.serial_in_hexadecimal.is_empty() {
            const FIELD: &str = "selector.serial.serial_in_hexadecimal";
            requested.in_hexadecimal = Some(values::serial(FIELD, &number.serial_in_hexadecimal)?);
        }
        requested.issuer_certificate = Some(number.issuer_certificate.to_vec()).filter(|der| !der.is_empty());
    }
    Ok(requested)
}
