//! Records the denials by time that missed a date in the future.

use minicbor::{Decode, Encode};
use revoq_credentials::{Revision, Selector, TenantName, Transition};
use revoq_rows::{ReadError, Reader};

use crate::admission::future_dates;
use crate::admission::future_dates::FutureDate;
use crate::formats::keys;
use crate::transaction::CommandTransaction;
use crate::{format, read, recovery};

/// The first and the last denial that missed a future date.
#[derive(Encode, Decode)]
struct MissedDates {
    #[n(0)]
    first: Revision,
    #[n(1)]
    last: Revision,
    #[n(2)]
    latest: FutureDate,
}

/// Records that a denial by time has missed a [future date](future_dates), if it has.
pub(crate) fn note(
    transaction: &mut CommandTransaction<'_>,
    selector: &Selector,
    transition: Transition,
) -> Result<(), ReadError> {
    let Selector::IssuedBefore { tenant, .. } = selector else { return Ok(()) };
    let time = transaction.effective_time;
    let mut gaps = recovery::query::gaps(transaction)?;
    // A replayed denial preceded the recovery that replays it.
    gaps.pop_if(|_| time != transaction.time);
    if transition != Transition::Reactivate
        && format::derives_denials(transaction)?
        && !format::has_format_5(transaction)?
        && let Some(date) = future_dates::missed_by(transaction, selector, time, &gaps)?
    {
        let last = transaction.revision;
        for key in [Some(tenant), None].map(keys::missed_dates) {
            let earlier: Option<MissedDates> = read::row(transaction, &key)?;
            let (first, latest) = earlier.map_or((last, date), |of| (of.first, of.latest.max(date)));
            transaction.put(key, &MissedDates { first, last, latest });
        }
    }
    Ok(())
}

/// Whether a denial at `revision` may have missed a date, in one tenant or in any.
pub(super) fn includes(
    reader: &dyn Reader,
    scope: Option<&TenantName>,
    revision: Revision,
) -> Result<bool, ReadError> {
    let missed: Option<MissedDates> = read::row(reader, &keys::missed_dates(scope))?;
    Ok(missed.is_some_and(|of| (of.first..=of.last).contains(&revision)))
}
