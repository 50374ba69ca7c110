//! Finds the lease settings that broker nodes of an earlier epoch may still use.

use minicbor::{Decode, Encode};
use revoq_rows::{ReadError, Reader};

use crate::ids::Revision;
use crate::records::AuditEntry;
use crate::{keys, query};

/// The number of audit entries that are searched. By default, a replica that restarts reads as many events.
const SEARCHED_ENTRIES: usize = 100_000;

/// A value that a setting has had.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct PastSetting {
    /// The revision that set the value; zero for the earliest known value.
    #[n(0)]
    pub revision: Revision,
    /// The name of the setting.
    #[n(1)]
    pub key: String,
    /// The value.
    #[n(2)]
    pub value: String,
}

/// The past and current values of `lease` and `stale_grace`, oldest first.
pub(crate) fn lease_settings(reader: &dyn Reader) -> Result<Vec<PastSetting>, ReadError> {
    let settings = query::settings(reader)?;
    let mut earliest = ["lease", "stale_grace"].map(|key| PastSetting {
        revision: Revision(0),
        key: key.to_owned(),
        value: settings.show(key).expect("the setting exists"),
    });
    let (last, mut found) = (query::audit_head(reader)?.map_or(0, |head| head.number), Vec::new());
    for number in (1..=last).rev().take(SEARCHED_ENTRIES) {
        let Some(entry) = query::row::<AuditEntry>(reader, &keys::audit(number))? else { break };
        if entry.outcome == "ok"
            && entry.before != entry.after
            && let Some(key) = entry.subject.strip_prefix("setting ")
            && let Some(setting) = earliest.iter_mut().find(|setting| setting.key == key)
        {
            found.push(PastSetting { revision: entry.revision, ..setting.clone() });
            setting.value = entry.before;
        }
    }
    Ok(earliest.into_iter().chain(found.into_iter().rev()).collect())
}
