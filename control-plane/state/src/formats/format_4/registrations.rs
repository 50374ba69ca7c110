//! The names and labels that any current or past rule may have given to a lost registration.
//!
//! A rule rejects the certificate if a denial may have selected one of them. Otherwise they become
//! [`aliases`](super::aliases).

use std::collections::BTreeSet;

use revoq_credentials::lineage::HistoryGap;
use revoq_credentials::{
    Authority, AuthorityName, Certificate, Device, DeviceName, Labels, Millis, State, TenantName,
};
use revoq_rows::{ReadError, Reader};

use super::issuers::{IssuerConfirmation, PossibleIssuers, may_have_lost_issuers};
use super::past_rules;
use super::past_rules::NamedPath;
use crate::certificates::rows::authorities_above;
use crate::certificates::{NewCertificate, Registration};
use crate::formats::keys;
use crate::recovery::apply::lost_certificates::pending::{self, Issuance};
use crate::recovery::apply::lost_certificates::registrations::{LostPeriod, denial_in_force, lost_labels};
use crate::revocation::crl::CrlSource;
use crate::revocation::query::crls;
use crate::{certificates, format, read, revocation, tenants};

/// The registration that a certificate may have had.
pub(crate) struct LostRegistration {
    /// The first gap in which the certificate may have been registered.
    pub(super) gap: HistoryGap,
    /// The earliest time of that.
    pub(super) time: Millis,
    /// One for each current or past rule.
    pub(super) identities: Vec<Identity>,
    path: NamedPath,
    der: Vec<u8>,
}

/// A device name and the labels that a rule derives for a certificate.
pub(super) struct Identity {
    pub(super) name: DeviceName,
    /// Empty if the device precedes the gap, because a denial by label finds it by the labels that it has.
    pub(super) labels: Labels,
    /// The state of the device with that name, if it exists.
    pub(super) state: Option<State>,
}

/// The device name and labels under which a rule is about to register a certificate.
struct OwnIdentity<'a> {
    name: &'a DeviceName,
    labels: &'a Labels,
}

impl LostRegistration {
    fn of(
        reader: &dyn Reader,
        tenant: &TenantName,
        authority: Option<&AuthorityName>,
        registration: Option<&Registration>,
        LostPeriod { gap, time }: LostPeriod,
        der: &[u8],
        own: Option<OwnIdentity<'_>>,
    ) -> Result<LostRegistration, ReadError> {
        let authorities = authorities_above(authority, registration);
        let companions = registration.into_iter().flat_map(|of| &of.companions).map(|one| &*one.der);
        let path = past_rules::path(reader, tenant, authorities, companions.chain([der]))?;
        let own = own.map(|own| (own.name.clone(), own.labels.clone()));
        let derived = path.rules.iter().filter_map(|rule| rule.describe(der).ok()).chain(own);
        let identities = identities(reader, tenant, gap, derived)?;
        Ok(LostRegistration { gap, time, identities, path, der: der.to_vec() })
    }

    pub(crate) fn of_new(
        reader: &dyn Reader,
        new: &NewCertificate,
        period: LostPeriod,
    ) -> Result<LostRegistration, ReadError> {
        let registration = new.registration.as_ref();
        let own = new.taken.as_ref().map(|taken| OwnIdentity { name: &new.device, labels: &taken.labels });
        LostRegistration::of(reader, &new.tenant, new.authority.as_ref(), registration, period, &new.der, own)
    }

    /// Also returns the certificate's device. Returns `None` if this cluster has issued the certificate.
    pub(super) fn of_stored(
        reader: &dyn Reader,
        certificate: &Certificate,
    ) -> Result<Option<(LostRegistration, Device)>, ReadError> {
        let Certificate { id, tenant, device, authority, not_before, .. } = certificate;
        let (Some(registration), Some(device), Some(period)) = (
            certificates::query::registration(reader, id)?,
            tenants::query::device(reader, tenant, device)?,
            LostPeriod::of(reader, *not_before)?,
        ) else {
            return Ok(None);
        };
        let der = certificates::query::certificate_der(reader, id)?;
        let lost = LostRegistration::of(
            reader,
            tenant,
            authority.as_ref(),
            Some(&registration),
            period,
            &der,
            None,
        )?;
        Ok(Some((lost, device)))
    }

    /// The device names that it may have had. Every rule of the tenant counts while the certificate's path is in doubt.
    pub(super) fn possible_names(
        &self,
        reader: &dyn Reader,
        Certificate { tenant, authority, .. }: &Certificate,
    ) -> Result<Vec<DeviceName>, ReadError> {
        let mut names = Vec::from_iter(self.identities.iter().map(|identity| identity.name.clone()));
        let is_in_doubt = match authority {
            Some(name) => matches!(
                read::row(reader, &keys::issuer_confirmation(tenant, name))?,
                Some(IssuerConfirmation::Needed(_))
            ),
            None => true,
        };
        if is_in_doubt {
            let rules = past_rules::of_tenant(reader, tenant)?;
            names.extend(rules.iter().filter_map(|rule| rule.describe(&self.der).ok()).map(|(name, _)| name));
        }
        Ok(names)
    }

    /// Whether a denial that is still in force may have selected it. `new` is the new registration.
    pub(crate) fn may_be_denied(&self, reader: &dyn Reader, new: &NewCertificate) -> Result<bool, ReadError> {
        Ok((self.path.deletion >= Some(self.gap.revision) && format::derives_denials(reader)?)
            || self.is_any_denied(reader, new, &self.identities, None)?)
    }

    /// Whether that would hold if a [lost issuer](may_have_lost_issuers) led to another authority of the tenant.
    pub(crate) fn may_be_denied_below_others(
        &self,
        reader: &dyn Reader,
        new: &NewCertificate,
        authority: &AuthorityName,
    ) -> Result<bool, ReadError> {
        if !may_have_lost_issuers(reader, &new.tenant, authority, self.gap)? {
            return Ok(false);
        }
        let external = PossibleIssuers::of(reader, &new.tenant)?;
        let linked = authorities_above(Some(authority), new.registration.as_ref()).collect();
        let unreached = external.unreached(&linked, &self.path);
        if unreached.is_empty() {
            return Ok(false);
        }
        if unreached.iter().any(|of| of.status.state.is_denied() && of.changed >= Some(self.gap.revision))
            || self.may_have_revoked_issuer(reader, &new.tenant)?
        {
            return Ok(true);
        }
        let rules = past_rules::of_tenant(reader, &new.tenant)?;
        let derived = rules.iter().filter_map(|rule| rule.describe(&new.der).ok());
        if self.is_any_denied(reader, new, &identities(reader, &new.tenant, self.gap, derived)?, None)? {
            return Ok(true);
        }
        // One at a time, so that a reactivation below one authority does not lift a suspension below another.
        for upper in unreached {
            if self.is_any_denied(reader, new, &self.identities, Some(&upper.name))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a tenant has revoked a serial number that may be that of a lost intermediate.
    fn may_have_revoked_issuer(&self, reader: &dyn Reader, tenant: &TenantName) -> Result<bool, ReadError> {
        let may_list = |source: &CrlSource| {
            (source.entries > 0 || source.pending.is_some()) && !self.path.contains(&source.config.issuer)
        };
        Ok(!reader.scan_prefix(revocation::keys::revoked_serials(tenant), 1)?.is_empty()
            || !reader.scan_prefix(revocation::keys::unseen_serials_of(tenant), 1)?.is_empty()
            || crls::sources(reader, Some(tenant))?.iter().any(may_list))
    }

    fn is_any_denied(
        &self,
        reader: &dyn Reader,
        new: &NewCertificate,
        identities: &[Identity],
        upper: Option<&AuthorityName>,
    ) -> Result<bool, ReadError> {
        let may_be_above = |of: &Authority| upper == Some(&of.name) || self.path.has_deleted(of);
        let issuance = Issuance { time: self.time, gap: Some(self.gap) };
        for Identity { name, labels, state } in identities {
            let missed = pending::of_certificate(reader, new, name, labels, issuance, false, may_be_above)?;
            if denial_in_force(state.filter(|_| *name != new.device), &missed).is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn identities(
    reader: &dyn Reader,
    tenant: &TenantName,
    gap: HistoryGap,
    derived: impl Iterator<Item = (DeviceName, Labels)>,
) -> Result<Vec<Identity>, ReadError> {
    let mut identities = Vec::new();
    for (name, labels) in BTreeSet::from_iter(derived) {
        let device = tenants::query::device(reader, tenant, &name)?;
        let labels = lost_labels(labels, device.as_ref(), gap);
        identities.push(Identity { name, labels, state: device.map(|device| device.status.state) });
    }
    Ok(identities)
}
