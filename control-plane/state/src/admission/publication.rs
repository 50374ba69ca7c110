//! The revocation status that issuing authorities publish through CRLs and OCSP.
//!
//! The status is derived from the denied set, the authority path and the lineage, so it agrees with admission.
//! Only the times of denials and the header of each authority's latest CRL are stored.

use std::collections::BTreeMap;

use revoq_credentials::lineage::LineageId;
use revoq_credentials::{
    Authority, AuthorityName, Certificate, Denial, Millis, PathDenial, Revision, RevocationReason, Serial,
    State, TenantName, x509,
};
use revoq_rows::{ReadError, Reader, decode_row};

use super::lineages;
use crate::keys::table;
use crate::limits::{DENIED_AFTER_EXPIRY_MS, PAGE_SIZE_MAX};
use crate::read::{KeyRange, row};
use crate::revocation::{CrlEdition, Revocation};
use crate::{admission, authorities, certificates, counts, read, recovery, revocation, tenants};

/// The status of a serial number (RFC 6960 section 2.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PublishedStatus {
    /// The authority issued the certificate, and nothing denies it.
    Good,
    /// The certificate is suspended, revoked or deleted, by its own state or an inherited one.
    Revoked(Revocation),
    /// The authority did not issue the certificate, or it expired so long ago that a denial would be pruned.
    Unknown,
}

/// The latest edition of an authority's CRL.
pub fn latest_edition(
    reader: &dyn Reader,
    tenant: &TenantName,
    authority: &AuthorityName,
) -> Result<Option<CrlEdition>, ReadError> {
    row(reader, &revocation::keys::crl_edition(tenant, authority))
}

/// The last revision that may have changed any status. It is recorded only while
/// [`Feature::PublishedRevocation`](revoq_credentials::Feature) is in use.
pub fn last_change(reader: &dyn Reader) -> Result<Revision, ReadError> {
    Ok(row(reader, &revocation::keys::status_changed())?.unwrap_or_default())
}

/// A denial of a certificate, its authority path or its tenant.
#[derive(Clone, Copy)]
struct DatedDenial {
    state: State,
    reason: Option<RevocationReason>,
    since: Option<Millis>,
}

impl DatedDenial {
    fn of_tenant(reader: &dyn Reader, name: &TenantName) -> Result<Option<DatedDenial>, ReadError> {
        let status =
            tenants::query::tenant(reader, name)?.map(|tenant| (tenant.status.state, tenant.status.reason));
        let (state, reason) = status.unwrap_or((State::Deleted, None));
        let since = denied_since(reader, &tenants::keys::tenant(name))?;
        Ok(state.is_denied().then_some(DatedDenial { state, reason, since }))
    }

    fn of_path(reader: &dyn Reader, denial: &PathDenial) -> Result<DatedDenial, ReadError> {
        let (reason, since) = match denial {
            PathDenial::Authority { tenant, name, .. } => {
                let key = authorities::keys::authority(tenant, name);
                let denied: Option<Authority> = row(reader, &key)?;
                (denied.and_then(|denied| denied.status.reason), denied_since(reader, &key)?)
            }
            PathDenial::IssuerSerial(revoked) => {
                (Some(revoked.reason), denied_since(reader, &revocation::keys::revoked_serial(revoked))?)
            }
            _ => (None, None),
        };
        let reason = match reason {
            Some(RevocationReason::KeyCompromise) => Some(RevocationReason::CaCompromise),
            other => other,
        };
        Ok(DatedDenial { state: denial.state(), reason, since })
    }

    fn published_reason(self) -> RevocationReason {
        match (self.state, self.reason) {
            (State::Suspended, _) => RevocationReason::CertificateHold,
            // A revocation is final even with this reason.
            (_, Some(RevocationReason::CertificateHold)) => RevocationReason::Unspecified,
            (_, reason) => reason.unwrap_or(RevocationReason::CessationOfOperation),
        }
    }
}

fn denied_since(reader: &dyn Reader, row_key: &[u8]) -> Result<Option<Millis>, ReadError> {
    row(reader, &revocation::keys::denied_since(row_key))
}

/// The first permanent denial, or else the first suspension.
fn decisive<const N: usize>(denials: [Option<DatedDenial>; N]) -> Option<DatedDenial> {
    denials.into_iter().flatten().min_by_key(|denial| denial.state == State::Suspended)
}

/// Reads the status of one issuing authority's certificates.
pub struct StatusReader<'a> {
    reader: &'a dyn Reader,
    authority: &'a Authority,
    /// The authority's subject, in DER.
    subject: Vec<u8>,
    /// The denial that applies to all its certificates.
    inherited: Option<DatedDenial>,
    /// The denials that some of them inherit from the authorities of their predecessors.
    lineages: BTreeMap<LineageId, PathDenial>,
    /// Certificates that expired before this time are not published, because their denials may be pruned.
    expired_before: Millis,
}

impl<'a> StatusReader<'a> {
    /// Reads the states that the certificates inherit.
    pub fn new(reader: &'a dyn Reader, authority: &'a Authority, now: Millis) -> Result<Self, ReadError> {
        let parsed = x509::parse(&authority.der);
        let subject =
            parsed.map_err(|error| ReadError(format!("authority {}: {error}", authority.name)))?.subject;
        let inherited = decisive([
            admission::authority_denial(reader, authority)?
                .map(|of| DatedDenial::of_path(reader, &of))
                .transpose()?,
            DatedDenial::of_tenant(reader, &authority.tenant)?,
        ]);
        let expired_before = now.minus(DENIED_AFTER_EXPIRY_MS).max(revocation::query::horizon(reader)?);
        let lineages = lineages::denied(reader, &authority.tenant, &authority.name)?;
        Ok(StatusReader { reader, authority, subject, inherited, lineages, expired_before })
    }

    /// The status of a serial number.
    pub fn status(&self, serial: &Serial) -> Result<PublishedStatus, ReadError> {
        let range = KeyRange::prefix(certificates::keys::issuer_serial(&self.subject, serial));
        let mut status = PublishedStatus::Unknown;
        for certificate in certificates::query::rows_of_index(self.reader, &range, usize::MAX)? {
            match self.status_of(&certificate)? {
                revoked @ PublishedStatus::Revoked(_) => return Ok(revoked),
                PublishedStatus::Good => status = PublishedStatus::Good,
                PublishedStatus::Unknown => {}
            }
        }
        Ok(status)
    }

    /// The entries of the CRL, sorted by serial number; `None` if there are more than `limit`.
    pub fn entries(&self, limit: usize) -> Result<Option<Vec<(Serial, Revocation)>>, ReadError> {
        // The candidates are the cluster's denied set or the issuer's certificates, whichever is smaller.
        let issued =
            authorities::query::authority_count(self.reader, &self.authority.tenant, &self.authority.name)?;
        let scans_denials = self.inherited.is_none()
            && self.lineages.is_empty()
            && counts::counts(self.reader)?.denied < issued;
        let (mut from, to) = revoq_rows::prefix(if scans_denials {
            table(revocation::keys::DENIED)
        } else {
            certificates::keys::issuer(&self.subject)
        });
        let mut entries = Vec::new();
        while let page @ [.., (last, _)] = &self.reader.scan(&from, &to, PAGE_SIZE_MAX)?[..] {
            from = read::successor(last);
            for (key, bytes) in page {
                let certificate = if scans_denials {
                    certificates::query::row_by_fingerprint(
                        self.reader,
                        &decode_row::<Denial>(key, bytes)?.fingerprint,
                    )?
                } else {
                    Some(certificates::query::row_by_id(
                        self.reader,
                        &certificates::query::id_from_index_key(key)?,
                    )?)
                };
                if let Some(certificate) = certificate
                    && let PublishedStatus::Revoked(revocation) = self.status_of(&certificate)?
                {
                    entries.push((certificate.serial, revocation));
                }
            }
            if entries.len() > limit {
                return Ok(None);
            }
        }
        entries.sort_unstable_by(|(one, _), (other, _)| one.as_bytes().cmp(other.as_bytes()));
        entries.dedup_by(|(one, _), (other, _)| one == other);
        Ok(Some(entries))
    }

    fn status_of(&self, certificate: &Certificate) -> Result<PublishedStatus, ReadError> {
        let Certificate { tenant, authority, fingerprint, not_after, issued, .. } = certificate;
        let is_own = *tenant == self.authority.tenant && authority.as_ref() == Some(&self.authority.name);
        if !is_own || *not_after < self.expired_before {
            return Ok(PublishedStatus::Unknown);
        }
        let own = match revocation::query::denied(self.reader, fingerprint)? {
            Some(Denial { state, reason, .. }) => Some(DatedDenial {
                state,
                reason,
                since: denied_since(self.reader, &revocation::keys::denied(fingerprint))?,
            }),
            None => None,
        };
        let lineage = certificates::query::lineages::of_certificate(self.reader, fingerprint)?;
        let of_lineage = lineage.and_then(|id| self.lineages.get(&id));
        let of_lineage = of_lineage.map(|denial| DatedDenial::of_path(self.reader, denial)).transpose()?;
        Ok(decisive([own, self.inherited, of_lineage]).map_or(PublishedStatus::Good, |denial| {
            let time = denial.since.map_or(*issued, |since| since.max(*issued));
            PublishedStatus::Revoked(Revocation { time, reason: denial.published_reason() })
        }))
    }
}

/// Whether denials may be missing, so that nothing must be published: a restored cluster awaits its replay, or
/// a wrong clock made it prune the denials of valid certificates.
pub fn is_incomplete(reader: &dyn Reader, now: Millis) -> Result<bool, ReadError> {
    Ok(recovery::query::restored(reader)?.is_some() || revocation::query::horizon(reader)? > now)
}
