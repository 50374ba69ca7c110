//! Matches the stored entries of a source again, after it has come to cover more certificates.

use revoq_rows::{ReadError, Reader};

use super::difference::EntryDifference;
use super::{Effect, KNOWN_BATCH_MAX, effect_of};
use crate::command::Operation;
use crate::revocation::crl::{CrlBatch, CrlEntry, CrlRematch, CrlSource, CrlStep};
use crate::revocation::query::crls;

/// The next command of each source that must match its entries again. The leader proposes them.
pub fn due_rematches(reader: &dyn Reader) -> Result<Vec<Operation>, ReadError> {
    let mut due = Vec::new();
    for source in crls::sources(reader, None)? {
        due.extend(next_step(reader, &source)?.map(|(step, _)| step.on(&source.tenant, &source.name)));
    }
    Ok(due)
}

/// CA certificates come first, and then the leaves in the order of their serial numbers.
pub(super) fn next_step(
    reader: &dyn Reader,
    source: &CrlSource,
) -> Result<Option<(CrlStep, Effect)>, ReadError> {
    let Some(from) = source.rematch() else { return Ok(None) };
    let step = |entries, to, effect| {
        let batch = CrlBatch { entries, are_issuers: effect == Effect::DenyIssuers };
        Some((CrlStep::Rematch { from, to, batch }, effect))
    };
    if from.after.is_none() {
        let mut issuers = EntryDifference::default().issuers(reader, source)?;
        issuers.truncate(KNOWN_BATCH_MAX);
        if !issuers.is_empty() {
            return Ok(step(issuers, Some(from), Effect::DenyIssuers));
        }
    }
    let page = crls::entries_after(reader, source.id, from.after)?;
    let mut batch = Vec::new();
    let mut last = page.last().copied();
    for entry in crls::entries_with_certificates(reader, &source.issuer_name, &page)? {
        if is_applied(reader, source, entry)? {
            continue;
        }
        if batch.len() == KNOWN_BATCH_MAX
            || batch.first().is_some_and(|first| effect_of(first) != effect_of(&entry))
        {
            last = batch.last().copied();
            break;
        }
        batch.push(entry);
    }
    let effect = batch.first().map_or(Effect::Revoke, effect_of);
    Ok(step(batch, last.map(|last| CrlRematch { after: Some(last.serial), ..from }), effect))
}

fn is_applied(reader: &dyn Reader, source: &CrlSource, entry: CrlEntry) -> Result<bool, ReadError> {
    for id in crls::candidates(reader, &source.tenant, &source.issuer_name, &entry.serial.unsigned())? {
        if crls::listings(reader, &id)?.iter().all(|listing| listing.id != source.id) {
            return Ok(false);
        }
    }
    Ok(true)
}
