//! The issuer of a serial number that no registered certificate has.

use std::collections::BTreeSet;

use revoq_credentials::x509::{normal_form, reversed};
use revoq_credentials::{AuthorityView, Issuer, PathCertificate, State, TenantName, x509};
use revoq_rows::{ReadError, Reader};

use crate::plan::authorities::all_authorities;

/// An issuer within a tenant, as a [`RevokedSerial`](revoq_credentials::RevokedSerial) names it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SerialIssuer {
    /// The tenant.
    pub tenant: TenantName,
    /// The issuer name, in DER.
    pub name: Vec<u8>,
    /// The issuer's public key; empty if only the name was given.
    pub key: Vec<u8>,
}

/// The issuers that match a name or a DER issuer certificate, in one tenant or in all.
///
/// A name must belong to a trusted external authority. An issuer certificate may belong to such an authority,
/// or be signed directly by such an authority. This cluster's issuing authorities are excluded, because all
/// their serial numbers are registered.
pub fn serial_issuers(
    reader: &dyn Reader,
    scope: Option<&TenantName>,
    name: &Issuer,
    certificate: Option<&[u8]>,
) -> Result<Vec<SerialIssuer>, ReadError> {
    let index = all_authorities(reader)?;
    let counts = |authority: &&AuthorityView| {
        !authority.signs
            && authority.state != State::Deleted
            && scope.is_none_or(|scope| authority.tenant == *scope)
    };
    let mut found: Vec<SerialIssuer> = match certificate {
        None => {
            let authorities = index.nodes().iter().map(|node| &node.authority).filter(counts);
            let named = authorities.filter_map(|authority| {
                let parsed = x509::parse(&authority.der).ok().filter(|parsed| has_name(parsed, name))?;
                Some(SerialIssuer { tenant: authority.tenant.clone(), name: parsed.subject, key: Vec::new() })
            });
            named.collect()
        }
        Some(der) => {
            let (Some(issuer), Ok(parsed)) = (PathCertificate::new(der), x509::parse(der)) else {
                return Ok(Vec::new());
            };
            let same = index.nodes().iter().filter(|node| node.has_subject_of(&issuer));
            let tenants: BTreeSet<_> = index.nodes().iter().map(|node| &node.authority.tenant).collect();
            let above = tenants
                .into_iter()
                .map(Some)
                .chain([None])
                .flat_map(|of| index.above(&issuer, &[], of).authorities);
            let related = same.chain(above).map(|node| &node.authority);
            let in_tenant = |authority: &AuthorityView| SerialIssuer {
                tenant: authority.tenant.clone(),
                name: parsed.subject.clone(),
                key: issuer.outline().public_key.to_vec(),
            };
            related.filter(counts).map(in_tenant).collect()
        }
    };
    let identity = |one: &SerialIssuer| (one.tenant.clone(), x509::name_id(&one.name), one.key.clone());
    found.sort_by_cached_key(identity);
    found.dedup_by_key(|one| identity(one));
    Ok(found)
}

fn has_name(authority: &x509::ParsedCertificate, name: &Issuer) -> bool {
    match name {
        Issuer::Der(der) => x509::name_id(&authority.subject) == x509::name_id(der),
        Issuer::Text(text) => {
            let subject = normal_form(&authority.subject_text);
            let mut spellings = x509::spellings(text).into_iter().chain([text.clone()]);
            spellings.any(|text| normal_form(&text) == subject || reversed(&text) == subject)
        }
    }
}
