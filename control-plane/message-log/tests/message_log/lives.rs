//! Checks the keys that are deleted with `delete_once`. That is cheaper for the store, but old rows reappear
//! if the key was written more than once.

use std::collections::BTreeMap;

use revoq_rows::Write;

/// The write history of each key.
#[derive(Default)]
pub(crate) struct Lives(BTreeMap<Vec<u8>, Life>);

#[derive(Debug, Default, PartialEq)]
struct Life {
    puts: u32,
    deletes: u32,
    is_over: bool,
}

impl Lives {
    pub(crate) fn follow(&mut self, writes: &[Write]) {
        for write in writes {
            let (Write::Put(key, _) | Write::Delete(key) | Write::DeleteOnce(key)) = write;
            let name = key.escape_ascii();
            let life = self.0.entry(key.clone()).or_default();
            assert!(!life.is_over, "{name} is written after `DeleteOnce`");
            match write {
                Write::Put(..) => life.puts += 1,
                Write::Delete(_) => life.deletes += 1,
                Write::DeleteOnce(_) => {
                    assert_eq!(*life, Life { puts: 1, ..Life::default() }, "{name} must be written once");
                    life.is_over = true;
                }
            }
        }
    }
}
