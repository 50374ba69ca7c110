//! Wills that await authorization.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use revoq_message::{ClockEpoch, Message};
use revoq_rows::{ReadError, Reader, decode_row};

use super::pages::scan_page;
use super::row;
use crate::records::{FilterShapesRow, PendingWillRow, WillAuthor};
use crate::topics::TopicLevels;
use crate::webhook::split_prefix;
use crate::{Position, WILLS_MAX, keys};

/// One command publishes a page of wills, and looks each up once for every shape of filter that fits its topic. A page ends
/// with the will that reaches this many lookups.
const LOOKUPS_MAX: usize = 4 * WILLS_MAX;

/// A will that has fired, with everything that its authorization depends on.
#[derive(Debug, Clone)]
pub struct PendingWill {
    /// The position at which it fired.
    pub position: Position,
    /// The name of the tenant.
    pub tenant: String,
    /// The client that left the will. `None` if its connection was taken over before
    /// [`UpgradeRule::AuthorizeWills`](crate::UpgradeRule::AuthorizeWills) was enabled.
    pub author: Option<WillAuthor>,
    /// The will message.
    pub message: Arc<Message>,
}

/// Returns the first pending wills after a position, in order: at most [`WILLS_MAX`], and about 1 MiB, but fewer if
/// each may match many filters. Wills that fire later have higher positions.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn pending_wills(reader: &dyn Reader, after: Position) -> Result<Vec<PendingWill>, ReadError> {
    let from = keys::pending_will(Position(after.0.saturating_add(1)));
    let rows = scan_page(reader, &from, &keys::pending_will(Position(u64::MAX)), WILLS_MAX)?;
    let pending = |(key, row): (Vec<u8>, Vec<u8>)| {
        let PendingWillRow { tenant, author, message } = decode_row(&key, &row)?;
        let message = Message::decode(&mut Bytes::from(message), ClockEpoch(0));
        let message = message.map_err(|error| ReadError(format!("invalid pending will: {error}")))?;
        Ok(PendingWill { position: keys::last_number(&key)?, tenant, author, message: Arc::new(message) })
    };
    let mut wills = Vec::new();
    let mut shapes = BTreeMap::<String, FilterShapesRow>::new();
    let mut lookups = 0;
    for will in rows.into_iter().map(pending) {
        let will: PendingWill = will?;
        if !shapes.contains_key(&will.tenant) {
            shapes.insert(will.tenant.clone(), row(reader, &keys::shapes(&will.tenant))?.unwrap_or_default());
        }
        let levels = TopicLevels::of(will.message.topic());
        lookups +=
            shapes[&will.tenant].shapes.iter().filter(|(shape, _)| levels.fit(split_prefix(shape).1)).count();
        wills.push(will);
        if lookups >= LOOKUPS_MAX {
            break;
        }
    }
    Ok(wills)
}
