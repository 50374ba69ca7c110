//! Prepares the registration of certificates on first use.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use revoq_credentials::{
    AuthorityName, DeviceName, ExternalAuthorities, Fingerprint, Millis, NotTaken, PathCertificate, Taken,
    TenantName, UnregisteredCertificate, x509,
};
use revoq_rows::{ReadError, Reader};

use super::registration::{CertificatePlacement, CertificatePlacer};
use crate::certificates::Registration;
use crate::error::Error;
use crate::plan::authorities::MissingAuthorityLink;
use crate::{authorities, format};

/// Evaluates many certificates against one state. They share the parsed authorities and intermediates.
pub struct FirstUsePlanner {
    authorities: ExternalAuthorities,
    /// Until the upgrade is final, no rule can accept a defect.
    checks_defects: bool,
    /// By the DER certificates that a client sent.
    intermediates: HashMap<Vec<Vec<u8>>, Vec<PathCertificate>>,
    /// Each placer with the leaves that it has placed.
    placers: HashMap<TenantName, (CertificatePlacer, Vec<Fingerprint>)>,
}

/// A certificate that a first-use rule accepts.
pub struct FirstUseMatch {
    /// The authority's tenant.
    pub tenant: TenantName,
    /// The authority with the rule.
    pub authority: AuthorityName,
    /// The device that the rule names.
    pub device: DeviceName,
    /// The parameters of the registration.
    pub taken: Taken,
    /// When the chain was verified.
    pub time: Millis,
    leaf: PathCertificate,
    intermediates: Vec<Vec<u8>>,
}

impl FirstUsePlanner {
    /// Loads the authorities.
    pub fn new(reader: &dyn Reader) -> Result<FirstUsePlanner, ReadError> {
        let authorities = authorities::query::external_authorities(reader)?;
        let checks_defects = format::has_safe_defaults(reader)?;
        Ok(FirstUsePlanner {
            authorities,
            checks_defects,
            intermediates: HashMap::new(),
            placers: HashMap::new(),
        })
    }

    /// Verifies a chain, and applies the rule of its authority.
    pub fn match_rule(
        &mut self,
        chain: &UnregisteredCertificate,
        now: Millis,
    ) -> Result<FirstUseMatch, NotTaken> {
        let offered = self
            .intermediates
            .entry(chain.intermediates.clone())
            .or_insert_with(|| chain.read_intermediates());
        let (by, leaf) = self.authorities.verify(chain, offered, now)?;
        let rule = by.first_use.as_ref().ok_or(NotTaken::NotRegistered)?;
        if self.checks_defects {
            rule.check_defects(&by.der, &chain.intermediates)
                .map_err(|problem| NotTaken::Path(format!("authority {}/{}", by.tenant, by.name), problem))?;
        }
        let (device, labels) = rule.describe(&chain.leaf)?;
        let twin = x509::twin(&chain.leaf).map(|twin| Fingerprint::of(&twin));
        Ok(FirstUseMatch {
            tenant: by.tenant.clone(),
            authority: by.name.clone(),
            device,
            taken: Taken { needs_approval: rule.needs_approval(), labels, twin },
            intermediates: self.authorities.verifiable_intermediates(&leaf, offered),
            time: now,
            leaf,
        })
    }

    /// Locates a certificate in its tenant's hierarchy, and refuses a denied path. `reader` must be the one given
    /// to [`FirstUsePlanner::new`].
    pub fn place(&mut self, reader: &dyn Reader, matched: &FirstUseMatch) -> Result<Registration, Error> {
        let (placer, leaves) = match self.placers.entry(matched.tenant.clone()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(entry) => {
                entry.insert((CertificatePlacer::new(reader, &matched.tenant)?, Vec::new()))
            }
        };
        let CertificatePlacement { authority: nearest, mut registration, .. } =
            placer.place_parsed(reader, &matched.leaf, false, &matched.intermediates)?;
        leaves.push(Fingerprint::of(matched.leaf.der()));
        registration.authorities.extend(nearest);
        registration.authorities.retain(|above| *above != matched.authority);
        Ok(registration)
    }

    /// The links that the placed certificates lack in a state that follows their registration.
    pub fn missing_links(&self, reader: &dyn Reader) -> Result<Vec<MissingAuthorityLink>, ReadError> {
        let mut links = Vec::new();
        for (placer, leaves) in self.placers.values() {
            links.extend(placer.missing_links(reader, leaves)?);
        }
        Ok(links)
    }
}
