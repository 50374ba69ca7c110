//! Finds the connected members of shared subscriptions, without a scan for each message.

use std::collections::BTreeMap;

use revoq_rows::{ReadError, Reader as _};

use super::overlay::RowOverlay;
use crate::{Position, keys};

/// The number of members that one scan reads.
const PAGE_MEMBERS: usize = 16;

/// The page that an entry has last read of each shared subscription.
#[derive(Default)]
pub(crate) struct ConnectedMemberCache(BTreeMap<Vec<u8>, MemberPage>);

struct MemberPage {
    from: Position,
    /// The queue numbers of the first connected members at or after `from`.
    queues: Vec<Position>,
}

impl ConnectedMemberCache {
    /// Returns the queue number of the first connected member at or after `from`. `present` is the number of
    /// connected members, and affects only the cost.
    pub(crate) fn first(
        &mut self,
        rows: &RowOverlay<'_>,
        tenant: &str,
        group: u64,
        from: Position,
        present: u32,
    ) -> Result<Option<Position>, ReadError> {
        let key = |queue| keys::connected_member(tenant, group, queue);
        let read = |from, limit| -> Result<MemberPage, ReadError> {
            let found = rows.scan(&key(from), &key(Position(u64::MAX)), limit)?;
            let queues = found.iter().map(|(key, _)| keys::last_number(key)).collect::<Result<_, _>>()?;
            Ok(MemberPage { from, queues })
        };
        let start = key(Position::START);
        if !rows.is_table_unchanged(&start) {
            return Ok(read(from, 1)?.first(from));
        }
        if !self.0.contains_key(&start) {
            let from = if (present as usize) < PAGE_MEMBERS { Position::START } else { from };
            self.0.insert(start.clone(), read(from, PAGE_MEMBERS)?);
        }
        let page = self.0.get_mut(&start).expect("the page was just cached");
        if from < page.from || (page.queues.len() == PAGE_MEMBERS && page.first(from).is_none()) {
            *page = read(from, PAGE_MEMBERS)?;
        }
        Ok(page.first(from))
    }
}

impl MemberPage {
    fn first(&self, from: Position) -> Option<Position> {
        self.queues.iter().copied().find(|queue| *queue >= from)
    }
}
