//! Browser sign-ins of administrators.

use crate::ids::Fingerprint;
use crate::keys;
use crate::limits::SIGN_INS_MAX;
use crate::sign_in::ConsoleSignIn;
use revoq_rows::{ReadError, Reader};

use super::{row, rows};

/// The sign-in with this link or cookie fingerprint.
pub fn sign_in(reader: &dyn Reader, fingerprint: &Fingerprint) -> Result<Option<ConsoleSignIn>, ReadError> {
    row(reader, &keys::sign_in(fingerprint))
}

/// All sign-ins, including ended ones that have not been pruned.
pub fn sign_ins(reader: &dyn Reader) -> Result<Vec<ConsoleSignIn>, ReadError> {
    rows(reader, keys::table(keys::SIGN_INS), usize::try_from(SIGN_INS_MAX).unwrap_or(usize::MAX))
}
