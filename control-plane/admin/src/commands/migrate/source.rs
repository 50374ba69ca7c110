//! Finds the files that a mosquitto configuration names on this machine.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf, absolute};
use std::{fs, io};

use crate::error::Error;
use crate::files;
use crate::mosquitto::SourceFiles;

/// The configuration directory of mosquitto's container image.
const CONTAINER_DIRECTORY: &str = "/mosquitto/config";
const REMEDY: &str = "if it is elsewhere on this machine, give --map-path FROM=TO";

pub(super) struct LocalFiles {
    /// The absolute directory of the main file, which is the base of relative paths.
    directory: PathBuf,
    mappings: Vec<(PathBuf, PathBuf)>,
    read: RefCell<BTreeSet<String>>,
}

/// Parses the value of `--map-path`.
pub(super) fn mapping(text: &str) -> Result<(PathBuf, PathBuf), String> {
    let (from, to) = text.split_once('=').ok_or("expected FROM=TO, such as /etc/mosquitto=./copy")?;
    Ok((from.into(), absolute(to).map_err(|error| error.to_string())?))
}

impl LocalFiles {
    pub(super) fn new(main: &Path, mappings: &[(PathBuf, PathBuf)]) -> Result<LocalFiles, Error> {
        let mut directory =
            fs::metadata(main).and_then(|_| absolute(main)).map_err(Error::file("read", main))?;
        directory.pop();
        let mut mappings = mappings.to_vec();
        mappings.sort_by_key(|(from, _)| std::cmp::Reverse(from.components().count()));
        mappings.push((CONTAINER_DIRECTORY.into(), directory.clone()));
        Ok(LocalFiles { directory, mappings, read: RefCell::default() })
    }

    /// Returns the paths of the files that were read.
    pub(super) fn into_read(self) -> BTreeSet<String> {
        self.read.into_inner()
    }
}

impl SourceFiles for LocalFiles {
    fn locate(&self, path: &str) -> PathBuf {
        let mapped = self
            .mappings
            .iter()
            .find_map(|(from, to)| Some(to.join(Path::new(path).strip_prefix(from).ok()?)));
        mapped.unwrap_or_else(|| self.directory.join(path)).components().collect()
    }

    fn text(&self, path: &Path) -> Result<String, String> {
        let text = files::read_list(path).map_err(|error| describe(&error))?;
        self.read.borrow_mut().insert(path.display().to_string());
        Ok(text)
    }

    fn names(&self, directory: &Path) -> Result<Vec<String>, String> {
        let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
        let names = fs::read_dir(directory).and_then(|entries| entries.map(name).collect());
        names.map_err(|error| describe(&Error::file("read", directory)(error)))
    }
}

fn describe(error: &Error) -> String {
    match error {
        Error::File { source, .. } if source.kind() == io::ErrorKind::NotFound => {
            format!("{error}; {REMEDY}")
        }
        _ => error.to_string(),
    }
}
