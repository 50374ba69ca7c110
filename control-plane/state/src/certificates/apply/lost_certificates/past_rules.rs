//! The first-use rules that authorities have had since a recovery.
//!
//! A denial of a lost certificate names the device or the label that a rule derives for it, so it must outlast the rule.
//! Rules are kept under the name of their CA, because deleted authorities and deleted certificates get no new links.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};
use revoq_credentials::x509::CertificateSummary;
use revoq_credentials::{
    Authority, AuthorityName, Fingerprint, FirstUse, FirstUseOptions, LabelKey, Refusal, TenantName,
};
use revoq_rows::{ReadError, Reader};

use crate::apply::transaction::CommandTransaction;
use crate::error::Error;
use crate::limits::PAST_RULES_MAX;
use crate::{keys, query};

#[derive(Encode, Decode)]
struct PastRule {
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
    if !query::tracks_lost_certificates(reader)? {
        return Ok(None);
    }
    // An option can only reject a name.
    let rule = rule.map(|rule| rule.clone().with_options(FirstUseOptions::default()));
    Ok(CertificateSummary::of(&authority.der).map(|CertificateSummary { subject, issuer, .. }| {
        (keys::past_rules(&authority.tenant, Some(&subject)), PastRule { issuer, rule })
    }))
}

/// Keeps a rule of an authority.
pub(crate) fn keep(
    transaction: &mut CommandTransaction<'_>,
    authority: &Authority,
    rule: Option<&FirstUse>,
) -> Result<(), ReadError> {
    if let Some((prefix, past)) = prefix_and_row(transaction, authority, rule)? {
        transaction.put(past.key(&prefix), &past);
    }
    Ok(())
}

/// Refuses the rule of an authority if its templates would exceed the limit.
pub(crate) fn check_limit(reader: &dyn Reader, authority: &Authority) -> Result<(), Error> {
    let Some((prefix, new)) = prefix_and_row(reader, authority, authority.first_use.as_ref())? else {
        return Ok(());
    };
    if reader.get(&new.key(&prefix))?.is_some() {
        return Ok(());
    }
    let kept = query::rows::<PastRule>(reader, prefix, usize::MAX)?;
    // A replay must repeat every change.
    if kept.iter().filter(|past| past.rule.is_some()).count() >= PAST_RULES_MAX
        && query::restored(reader)?.is_none()
    {
        let remedy = "a recovered cluster keeps the templates that a CA has had; give one of those sets, which \
                      `revoqctl audit list` shows";
        return Err(Refusal::limit("past_rules_max", PAST_RULES_MAX as u64, remedy).into());
    }
    Ok(())
}

/// The current and past rules that may have applied to a DER certificate `chain` below these authorities.
pub(super) fn of_certificate<'a>(
    reader: &dyn Reader,
    tenant: &TenantName,
    authorities: impl Iterator<Item = &'a AuthorityName>,
    chain: impl Iterator<Item = &'a [u8]>,
) -> Result<Vec<FirstUse>, ReadError> {
    above(
        reader,
        tenant,
        authorities,
        chain.filter_map(CertificateSummary::of).map(|one| one.issuer).collect(),
    )
}

/// Whether all templates of a tenant apply to the certificates of a DER CA certificate below these authorities.
pub(super) fn all_apply_below<'a>(
    reader: &dyn Reader,
    tenant: &TenantName,
    authorities: impl Iterator<Item = &'a AuthorityName>,
    ca: &[u8],
) -> Result<bool, ReadError> {
    let name = Vec::from_iter(CertificateSummary::of(ca).map(|ca| ca.subject));
    Ok(distinct(above(reader, tenant, authorities, name)?).len() == of_tenant(reader, tenant)?.len())
}

/// The rules of the authorities, of the CAs with these `names`, and of the CAs above them.
fn above<'a>(
    reader: &dyn Reader,
    tenant: &TenantName,
    authorities: impl Iterator<Item = &'a AuthorityName>,
    mut names: Vec<Fingerprint>,
) -> Result<Vec<FirstUse>, ReadError> {
    let (mut rules, mut searched) = (Vec::new(), BTreeSet::new());
    for name in authorities {
        if let Some(Authority { der, first_use, .. }) = query::authority(reader, tenant, name)? {
            names.extend(CertificateSummary::of(&der).iter().flat_map(|ca| [ca.subject, ca.issuer]));
            rules.extend(first_use);
        }
    }
    while let Some(name) = names.pop() {
        if searched.insert(name) {
            let announced = query::crls::announced(reader, tenant, Some(&name))?;
            names.extend(announced.iter().filter_map(|der| CertificateSummary::of(der)).map(|ca| ca.issuer));
            for PastRule { issuer, rule } in
                query::rows(reader, keys::past_rules(tenant, Some(&name)), usize::MAX)?
            {
                names.push(issuer);
                rules.extend(rule);
            }
        }
    }
    Ok(rules)
}

/// Whether a current or past rule of a tenant gives devices a label with this key.
pub(super) fn any_derives_label(
    reader: &dyn Reader,
    tenant: &TenantName,
    key: &LabelKey,
) -> Result<bool, ReadError> {
    Ok(of_tenant(reader, tenant)?.iter().any(|rule| rule.labels().contains_key(key)))
}

/// Whether a new DER CA certificate may connect registered certificates to other templates above it.
pub(crate) fn may_be_extended_by(
    reader: &dyn Reader,
    tenant: &TenantName,
    der: &[u8],
) -> Result<bool, ReadError> {
    Ok(query::tracks_lost_certificates(reader)?
        && CertificateSummary::of(der).is_some_and(|ca| !ca.is_self_issued())
        && differ(reader, tenant)?)
}

/// Whether a tenant has had more than one set of templates.
pub(super) fn differ(reader: &dyn Reader, tenant: &TenantName) -> Result<bool, ReadError> {
    Ok(of_tenant(reader, tenant)?.len() > 1)
}

/// One rule for each current or past set of templates.
pub(super) fn of_tenant(reader: &dyn Reader, tenant: &TenantName) -> Result<Vec<FirstUse>, ReadError> {
    let current = query::list_authorities(reader, tenant)?.into_iter().map(|authority| authority.first_use);
    let past = query::rows::<PastRule>(reader, keys::past_rules(tenant, None), usize::MAX)?;
    Ok(distinct(current.chain(past.into_iter().map(|past| past.rule)).flatten()))
}

fn distinct(rules: impl IntoIterator<Item = FirstUse>) -> Vec<FirstUse> {
    let entry = |rule: FirstUse| {
        (revoq_rows::encode(&(rule.device(), rule.labels())), rule.with_options(FirstUseOptions::default()))
    };
    BTreeMap::from_iter(rules.into_iter().map(entry)).into_values().collect()
}
