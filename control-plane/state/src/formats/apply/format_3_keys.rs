//! Rows whose keys differ between formats 3 and 4.

use revoq_credentials::Feature;
use revoq_rows::ReadError;

use crate::transaction::CommandTransaction;

impl CommandTransaction<'_> {
    /// Selects the key to write among those of format 4 and format 3.
    pub(crate) fn current_key(&self, [new, old]: [Vec<u8>; 2]) -> Result<Vec<u8>, ReadError> {
        Ok(if self.uses(Feature::DerivedDenials)? { new } else { old })
    }

    /// Writes a row under the [current key](Self::current_key), and deletes it under the key of format 3.
    pub(crate) fn put_migrated(&mut self, keys: [Vec<u8>; 2], value: Vec<u8>) -> Result<(), ReadError> {
        if self.exists(&keys[1])? {
            self.delete(keys[1].clone());
        }
        self.put_bytes(self.current_key(keys)?, value);
        Ok(())
    }

    /// Deletes a row under its keys of format 4 and format 3. The state digest also covers the deletion of an
    /// absent row, so a key of format 4 is not touched while older replicas may run.
    pub(crate) fn delete_migrated(&mut self, keys: [Vec<u8>; 2]) -> Result<(), ReadError> {
        self.delete(keys[1].clone());
        self.delete(self.current_key(keys)?);
        Ok(())
    }
}
