//! The passphrase of the server's keys.

use std::path::{Path, PathBuf};

use revoq_proto::input;
use zeroize::Zeroizing;

/// The passphrase with which keys are encrypted. It is wiped from memory when it is dropped.
#[derive(Clone)]
pub struct Passphrase {
    text: Zeroizing<String>,
    /// The file that the passphrase was read from, if any.
    file: Option<PathBuf>,
}

impl Passphrase {
    /// Uses the text verbatim, including spaces.
    ///
    /// # Errors
    /// Returns a message if the text is empty.
    pub fn new(text: &str) -> Result<Passphrase, String> {
        if text.is_empty() {
            return Err("the passphrase is empty".to_owned());
        }
        Ok(Passphrase { text: Zeroizing::new(text.to_owned()), file: None })
    }

    /// Reads the passphrase from a file that contains a single line.
    ///
    /// # Errors
    /// Returns a message if the file is unreadable, empty or has several lines. The message never includes
    /// the file's content.
    pub fn read(file: &Path) -> Result<Passphrase, String> {
        let content = Zeroizing::new(input::read(file).map_err(|error| error.to_string())?);
        let text = input::text(&content).map_err(|error| error.to_string())?;
        let text = Zeroizing::new(text.into_owned());
        let line = text.trim_end_matches('\n');
        if line.contains('\n') {
            return Err("the file has several lines: it must contain only the passphrase".to_owned());
        }
        Ok(Passphrase { file: Some(file.to_owned()), ..Passphrase::new(line)? })
    }

    /// Rereads the passphrase if it came from a regular file. A pipe can be read only once.
    pub(crate) fn latest(&self) -> Result<Passphrase, String> {
        match &self.file {
            Some(file) if file.is_file() => Passphrase::read(file),
            _ => Ok(self.clone()),
        }
    }

    pub(crate) fn file(&self) -> Option<&PathBuf> {
        self.file.as_ref()
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }
}

impl std::fmt::Debug for Passphrase {
    // Keep the passphrase out of logs.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Passphrase(..)")
    }
}
