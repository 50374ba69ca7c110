//! Checks the keys that are deleted with `delete_once`. That is cheaper for the store, but old rows reappear
//! if the key was written more than once.

use std::collections::BTreeMap;

use revoq_rows::Write;

/// The write history of each key.
#[derive(Default)]
pub(crate) struct WriteHistory(BTreeMap<Vec<u8>, KeyHistory>);

#[derive(Debug, Default, PartialEq)]
struct KeyHistory {
    puts: u32,
    deletes: u32,
    is_deleted_once: bool,
}

impl WriteHistory {
    pub(crate) fn record(&mut self, writes: &[Write]) {
        for write in writes {
            let (Write::Put(key, _) | Write::Delete(key) | Write::DeleteOnce(key)) = write;
            let name = key.escape_ascii();
            let history = self.0.entry(key.clone()).or_default();
            assert!(!history.is_deleted_once, "{name} is written after `DeleteOnce`");
            match write {
                Write::Put(..) => history.puts += 1,
                Write::Delete(_) => history.deletes += 1,
                Write::DeleteOnce(_) => {
                    assert_eq!(
                        *history,
                        KeyHistory { puts: 1, ..KeyHistory::default() },
                        "{name} must be written once"
                    );
                    history.is_deleted_once = true;
                }
            }
        }
    }
}
