//! Programs that embed a replica must keep compiling.

use crate::{Error, KeyEncryptionKey, Seal, fresh_ticket_keys, open_ticket_keys};

#[test]
fn sealing_errors_convert_to_the_error_of_this_crate() -> Result<(), Error> {
    let key = KeyEncryptionKey::generate()?;
    assert_eq!(open_ticket_keys(&key, &fresh_ticket_keys(&key, None)?)?.keys.len(), 1);
    assert!(matches!(key.open(b"not sealed").map_err(Error::from), Err(Error::Sealed)));
    Ok(())
}
