//! Plans the transition of a selector that can match several credentials.

use revoq_credentials::{Fingerprint, Refusal, Selector, Transition};
use revoq_replica::Error;
use revoq_rows::Reader;
use revoq_state::revocation::suspension::SelectorRange;
use revoq_state::{Operation, SELECTOR_LIMIT, query};

use super::retries;
use crate::admin::pipeline::{Part, Plan};
use crate::admin::random_id;

/// Whether the matches of a selector can change between a preview and the commit.
pub(super) fn selects_several(selector: &Selector) -> bool {
    matches!(selector, Selector::Label { .. } | Selector::IssuedBefore { .. } | Selector::DeviceTokens { .. })
}

/// Returns the plan, and a text that identifies its matches. A large selection is changed range by range.
pub(super) fn plan(
    reader: &dyn Reader,
    actor: &str,
    selector: &Selector,
    transition: Transition,
    comment: &str,
) -> Result<(Plan, String), Error> {
    let comment = comment.to_owned();
    let mut parts = Vec::new();
    match (query::select_range(reader, selector, &SelectorRange::ALL), selector.tenant()) {
        (Err(revoq_state::Error::Refused(Refusal::Limit { name, .. })), Some(tenant))
            if name == SELECTOR_LIMIT =>
        {
            let id = match transition {
                Transition::Suspend => {
                    retries::change_id(reader, tenant, actor, &revoq_rows::encode(selector))?.0
                }
                _ => random_id()?,
            };
            for range in query::selector_ranges(reader, selector)? {
                let found = query::select_range(reader, selector, &range)?;
                if !found.is_empty() || range.is_outermost() {
                    let part = Operation::TransitionRange {
                        selector: selector.clone(),
                        range,
                        transition,
                        comment: comment.clone(),
                    };
                    let operation = Operation::Batch {
                        tenant: tenant.clone(),
                        operations: vec![part],
                        part_of: Some(id),
                    };
                    parts.push(Part { operation, condition: Some(query::selection_digest(&found)) });
                }
            }
        }
        (found, _) => {
            let operation = Operation::Transition { selector: selector.clone(), transition, comment };
            parts.push(Part { operation, condition: Some(query::selection_digest(&found?)) });
        }
    }
    let digests: Vec<u8> =
        parts.iter().filter_map(|part| part.condition).flat_map(|digest| digest.0).collect();
    Ok((Plan::of(parts), Fingerprint::of(&digests).to_string()))
}
