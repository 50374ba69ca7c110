//! The first-use rules that authorities have had since a recovery.
//!
//! A denial of a lost certificate names the device or the label that a rule derives for it, so it must outlast the rule.
//! Rules are kept under the name of their CA, because deleted authorities and deleted certificates get no new links.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};
use revoq_credentials::x509::CertificateSummary;
use revoq_credentials::{
    Authority, AuthorityName, Fingerprint, FirstUse, FirstUseOptions, LabelKey, Refusal, Revision, State,
    TenantName,
};
use revoq_rows::{ReadError, Reader};

use crate::error::Error;
use crate::formats::keys;
use crate::limits::{PAST_RULES_MAX, REPAIR_MAX};
use crate::plan::authorities::intermediates::registered_with_subject;
use crate::revocation::query::crls;
use crate::{authorities, certificates, format, read, recovery};

#[derive(Encode, Decode)]
pub(super) struct PastRule {
    /// The name id of the CA's issuer, whose past rules may apply too.
    #[n(0)]
    issuer: Fingerprint,
    /// `None` if the authority was deleted without a rule.
    #[n(1)]
    rule: Option<FirstUse>,
}

impl PastRule {
    fn key(&self, prefix: &[u8]) -> Vec<u8> {
        let templates = self.rule.as_ref().map(|rule| (rule.device(), rule.labels()));
        [prefix, &Fingerprint::of(&revoq_rows::encode(&(self.issuer, templates))).0].concat()
    }
}

/// The key prefix and the row for a rule of an authority, if rules are kept.
fn prefix_and_row(
    reader: &dyn Reader,
    authority: &Authority,
    rule: Option<&FirstUse>,
) -> Result<Option<(Vec<u8>, PastRule)>, ReadError> {
    if !super::keeps_aliases(reader)? {
        return Ok(None);
    }
    // An option can only reject a name.
    let rule = rule.map(|rule| rule.clone().with_options(FirstUseOptions::default()));
    Ok(CertificateSummary::of(&authority.der).map(|CertificateSummary { subject, issuer, .. }| {
        (keys::past_rules(&authority.tenant, Some(&subject)), PastRule { issuer, rule })
    }))
}

/// The key and the row that keep a rule of an authority, if rules are kept.
pub(super) fn entry(
    reader: &dyn Reader,
    authority: &Authority,
    rule: Option<&FirstUse>,
) -> Result<Option<(Vec<u8>, PastRule)>, ReadError> {
    Ok(prefix_and_row(reader, authority, rule)?.map(|(prefix, past)| (past.key(&prefix), past)))
}

/// Refuses the rule of an authority if its templates would exceed the limit.
pub(crate) fn check_limit(reader: &dyn Reader, authority: &Authority) -> Result<(), Error> {
    let Some((prefix, new)) = prefix_and_row(reader, authority, authority.first_use.as_ref())? else {
        return Ok(());
    };
    if reader.get(&new.key(&prefix))?.is_some() {
        return Ok(());
    }
    let kept = read::rows::<PastRule>(reader, prefix, usize::MAX)?;
    // A replay must repeat every change.
    if kept.iter().filter(|past| past.rule.is_some()).count() >= PAST_RULES_MAX
        && recovery::query::restored(reader)?.is_none()
    {
        let remedy = "a recovered cluster keeps the templates that a CA has had; give one of those sets, which \
                      `revoqctl audit list` shows";
        return Err(Refusal::limit("past_rules_max", PAST_RULES_MAX as u64, remedy).into());
    }
    Ok(())
}

/// The CAs above a certificate, matched by name.
pub(crate) struct NamedPath {
    names: BTreeSet<Fingerprint>,
    /// Their current and past rules.
    pub(crate) rules: Vec<FirstUse>,
    /// The latest deletion of an authority among them whose CA is not trusted again.
    pub(crate) deletion: Option<Revision>,
}

impl NamedPath {
    /// Whether an authority is on the path, but gets no link because it is deleted.
    pub(crate) fn has_deleted(&self, authority: &Authority) -> bool {
        authority.status.state == State::Deleted && self.contains(&authority.der)
    }

    /// Whether the name of a DER CA certificate is on the path.
    pub(crate) fn contains(&self, ca: &[u8]) -> bool {
        CertificateSummary::of(ca).is_some_and(|ca| self.names.contains(&ca.subject))
    }
}

/// Finds the CAs whose rules may have applied to a DER certificate `chain` below these authorities.
pub(crate) fn path<'a>(
    reader: &dyn Reader,
    tenant: &TenantName,
    authorities: impl Iterator<Item = &'a AuthorityName>,
    chain: impl Iterator<Item = &'a [u8]>,
) -> Result<NamedPath, ReadError> {
    let mut names = Vec::from_iter(chain.filter_map(CertificateSummary::of).map(|one| one.issuer));
    let mut rules = Vec::new();
    let mut searched = BTreeSet::new();
    let mut trusted = Vec::new();
    let linked = BTreeSet::from_iter(authorities);
    let mut deleted = Vec::new();
    let mut linked_names = BTreeSet::new();
    for Authority { name, der, first_use, status, changed, .. } in
        read::rows(reader, authorities::keys::authorities(tenant), usize::MAX)?
    {
        let Some(CertificateSummary { subject, issuer, .. }) = CertificateSummary::of(&der) else { continue };
        if status.state == State::Deleted {
            deleted.push((subject, changed));
        } else {
            linked_names.extend(linked.contains(&name).then_some(subject));
            trusted.push((subject, PastRule { issuer, rule: first_use }));
        }
    }
    names.extend(&linked_names);
    while let Some(name) = names.pop() {
        if searched.insert(name) {
            let announced = crls::announced(reader, tenant, Some(&name))?;
            names.extend(announced.iter().filter_map(|der| CertificateSummary::of(der)).map(|ca| ca.issuer));
            let current = trusted.extract_if(.., |(subject, _)| *subject == name).map(|(_, rule)| rule);
            let past = read::rows(reader, keys::past_rules(tenant, Some(&name)), usize::MAX)?;
            for PastRule { issuer, rule } in current.chain(past) {
                names.push(issuer);
                rules.extend(rule);
            }
        }
    }
    deleted.retain(|(name, _)| searched.contains(name) && !linked_names.contains(name));
    let deletion = deleted.into_iter().filter_map(|(_, revision)| revision).max();
    Ok(NamedPath { names: searched, rules, deletion })
}

/// Whether a current or past rule of a tenant gives devices a label with this key.
pub(crate) fn any_derives_label(
    reader: &dyn Reader,
    tenant: &TenantName,
    key: &LabelKey,
) -> Result<bool, ReadError> {
    Ok(of_tenant(reader, tenant)?.iter().any(|rule| rule.labels().contains_key(key)))
}

/// The rules that are kept under the name of an authority's CA.
pub(crate) fn of_ca(reader: &dyn Reader, authority: &Authority) -> Result<Vec<Option<FirstUse>>, ReadError> {
    let Some(ca) = CertificateSummary::of(&authority.der) else { return Ok(Vec::new()) };
    let kept =
        read::rows::<PastRule>(reader, keys::past_rules(&authority.tenant, Some(&ca.subject)), usize::MAX)?;
    Ok(kept.into_iter().map(|past| past.rule).collect())
}

/// Whether a new DER CA certificate may extend the path of a certificate that has registered again.
///
/// The chain of such a certificate is complete up to an authority, unless it was registered manually. So only the
/// issuer that such a registration lacks can do that, or another issuer of a known CA.
pub(crate) fn may_be_extended_by(
    reader: &dyn Reader,
    tenant: &TenantName,
    der: &[u8],
) -> Result<bool, ReadError> {
    let Some(new) = CertificateSummary::of(der).filter(|ca| !ca.is_self_issued()) else { return Ok(false) };
    if !super::keeps_aliases(reader)? {
        return Ok(false);
    }
    let mut known = registered_with_subject(reader, tenant, [new.subject; 2])?;
    known.extend(crls::announced(reader, tenant, None)?);
    known.extend(
        read::rows::<Authority>(reader, authorities::keys::authorities(tenant), usize::MAX)?
            .into_iter()
            .map(|of| of.der),
    );
    let is_extended = |ca: CertificateSummary| {
        ca.issuer == new.subject || (ca.subject == new.subject && ca.issuer != new.issuer)
    };
    let chains = reader.scan_prefix(authorities::keys::companion_issuer(&new.subject), REPAIR_MAX)?;
    for (key, _) in &chains {
        let certificate =
            certificates::query::row_by_id(reader, &certificates::query::id_from_index_key(key)?)?;
        if certificate.tenant == *tenant
            && reader.get(&keys::reregistration(&certificate.fingerprint, &certificate.id))?.is_some()
        {
            return Ok(true);
        }
    }
    // A full page may omit a match, and the indexes are incomplete during the migration.
    Ok(chains.len() == REPAIR_MAX
        || format::is_migrating(reader)?
        || read::row(reader, &keys::manual_issuers(tenant, Some(&new.subject)))? == Some(true)
        || known.iter().filter_map(|der| CertificateSummary::of(der)).any(is_extended))
}

/// Whether a tenant has had more than one set of templates. Its manual registrations count as one.
pub(crate) fn differ(reader: &dyn Reader, tenant: &TenantName) -> Result<bool, ReadError> {
    Ok(of_tenant(reader, tenant)?.len() + reader.scan_prefix(keys::manual_issuers(tenant, None), 1)?.len()
        > 1)
}

/// One rule for each current or past set of templates.
pub(crate) fn of_tenant(reader: &dyn Reader, tenant: &TenantName) -> Result<Vec<FirstUse>, ReadError> {
    let current = authorities::query::list_authorities(reader, tenant)?
        .into_iter()
        .map(|authority| authority.first_use);
    let past = read::rows::<PastRule>(reader, keys::past_rules(tenant, None), usize::MAX)?;
    Ok(distinct(current.chain(past.into_iter().map(|past| past.rule)).flatten()))
}

fn distinct(rules: impl IntoIterator<Item = FirstUse>) -> Vec<FirstUse> {
    let entry = |rule: FirstUse| {
        (revoq_rows::encode(&(rule.device(), rule.labels())), rule.with_options(FirstUseOptions::default()))
    };
    BTreeMap::from_iter(rules.into_iter().map(entry)).into_values().collect()
}
