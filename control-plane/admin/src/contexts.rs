//! The contexts file: named bundles, one of which is current.
//!
//! The file contains private keys, so only its owner can read it.
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use revoq_proto::context::Bundle;
use revoq_proto::input;
use revoq_proto::key_file::{self, SecretSource};
use revoq_proto::secret::Secret;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::files;

/// The default path of the contexts file, relative to the home directory.
const DEFAULT_PATH: &str = ".config/revoq/contexts.toml";

/// The contents of the contexts file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContextsFile {
    /// The context to use if none is specified.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub current: Option<String>,
    /// The bundles, by context name.
    #[serde(default)]
    pub contexts: BTreeMap<String, Bundle>,
}

/// Returns the path of the contexts file: `given`, or else the default under `home`.
///
/// # Errors
/// [`Error::Context`] if both are `None`.
pub fn path(given: Option<&Path>, home: Option<&Path>) -> Result<PathBuf, Error> {
    match (given, home) {
        (Some(path), _) => Ok(path.to_owned()),
        (None, Some(home)) => Ok(home.join(DEFAULT_PATH)),
        (None, None) => Err(Error::Context {
            place: "contexts file".to_owned(),
            reason: "$HOME is not set".to_owned(),
            remedy: "set $REVOQ_CONFIG to the path of the contexts file".to_owned(),
        }),
    }
}

impl ContextsFile {
    /// Reads the file. A missing file is treated as empty.
    ///
    /// # Errors
    /// [`Error::File`] or [`Error::Context`].
    pub fn load(path: &Path) -> Result<ContextsFile, Error> {
        if !path.exists() {
            return Ok(ContextsFile::default());
        }
        input::toml(&files::read_text(path)?).map_err(|reason| Error::Context {
            place: path.display().to_string(),
            reason,
            remedy: "fix the file, or move it away and add the contexts again with `revoqctl context add`"
                .to_owned(),
        })
    }

    /// Writes the file, creating its directory if needed.
    ///
    /// # Errors
    /// [`Error::File`].
    pub fn save(&self, path: &Path) -> Result<(), Error> {
        if let Some(directory) = path.parent().filter(|directory| !directory.as_os_str().is_empty()) {
            files::create_private_directory(directory)?;
        }
        let text = toml::to_string_pretty(self).expect("strings, lists and tables are TOML");
        files::write(path, &text, files::PRIVATE, true)
    }

    /// Returns the bundle of the context `name`.
    ///
    /// # Errors
    /// [`Error::Context`], listing the known contexts, if there is no such context.
    pub fn named(&self, name: &str) -> Result<&Bundle, Error> {
        self.contexts.get(name).ok_or_else(|| {
            let names: Vec<&str> = self.contexts.keys().map(String::as_str).collect();
            let known = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
            Error::Context {
                place: format!("context {name:?}"),
                reason: format!("no such context or bundle file; known contexts: {known}"),
                remedy: "add it with `revoqctl context add NAME BUNDLE`, or use a bundle directly with \
                         `--context path/to/administrator.toml`, or a data directory with `--context ./DIRECTORY`"
                    .to_owned(),
            }
        })
    }
}

/// Resolves a context name or bundle path. Without `choice`, returns the current context.
///
/// # Errors
/// [`Error::Context`] if the context is unknown or its bundle is invalid; [`Error::File`].
pub fn resolve(choice: Option<&str>, path: &Path) -> Result<(String, Bundle), Error> {
    let Some(choice) = choice else {
        let contexts = ContextsFile::load(path)?;
        let name = contexts.current.clone().ok_or_else(no_current_context)?;
        let bundle = contexts.named(&name)?.clone();
        return checked(name, bundle);
    };
    if !looks_like_path(choice) {
        let contexts = ContextsFile::load(path)?;
        if contexts.contexts.contains_key(choice) || !Path::new(choice).is_file() {
            return checked(choice.to_owned(), contexts.named(choice)?.clone());
        }
    }
    let bundle = read_bundle(Path::new(choice))?;
    Ok((choice.to_owned(), bundle))
}

/// Whether `choice` is always treated as a path rather than a context name.
#[must_use]
pub fn looks_like_path(choice: &str) -> bool {
    choice.contains('/') || choice.ends_with(".toml")
}

/// Reads a bundle from a file, or from a replica's data directory.
///
/// # Errors
/// [`Error::File`], or [`Error::Context`] if the bundle is invalid.
pub fn read_bundle(path: &Path) -> Result<Bundle, Error> {
    if path.is_dir() {
        return read_data_directory(path);
    }
    let text = files::read_text(path)?;
    let secrets = replica_secrets(path.parent().unwrap_or(path));
    Bundle::open(&text, &secrets).map_err(|error| invalid_bundle(path.display().to_string(), &error))
}

/// The fields of a replica's `node.toml` that a bundle needs.
#[derive(Deserialize)]
struct ReplicaNodeFile {
    cluster: String,
    address: String,
}

/// Builds a bundle from the replica's own identity. Anyone who can read that directory and the secret already
/// has full access.
fn read_data_directory(directory: &Path) -> Result<Bundle, Error> {
    let read = |name: &str| files::read_text(&directory.join(name));
    if matches!(directory.join("node.toml").try_exists(), Ok(false)) {
        return Err(Error::Context {
            place: directory.display().to_string(),
            reason: "there is no node.toml: the replica has not finished its bootstrap or restore, or this is not \
                     a data directory".to_owned(),
            remedy: "check the replica's log for its progress, an error, or the replicas that it waits for".to_owned(),
        });
    }
    let member: ReplicaNodeFile = input::toml(&read("node.toml")?).map_err(|reason| Error::Context {
        place: directory.join("node.toml").display().to_string(),
        reason,
        remedy: "give the data directory of a replica that belongs to a cluster".to_owned(),
    })?;
    let bundle = Bundle {
        cluster: member.cluster,
        endpoints: vec![member.address],
        authority: read("authority.pem")?,
        certificate: read("certificate.pem")?,
        key: key_file::decrypt(&read("key.pem")?, &replica_secrets(directory))
            .map_err(|error| invalid_bundle(directory.display().to_string(), &error))?,
    };
    bundle.check().map_err(|error| invalid_bundle(directory.display().to_string(), &error))?;
    // This context must work after the cluster authority has expired.
    Ok(Bundle { authority: bundle.identity().trusting_issuer().authority_pem, ..bundle })
}

/// The secrets that may decrypt the keys in a data directory. An invalid one counts as missing.
fn replica_secrets(directory: &Path) -> Vec<Secret> {
    let given = crate::replica_secret::from_environment().ok().flatten();
    given.into_iter().chain(SecretSource::secrets_of(directory)).collect()
}

fn checked(name: String, bundle: Bundle) -> Result<(String, Bundle), Error> {
    bundle.check().map_err(|error| invalid_bundle(format!("context {name:?}"), &error))?;
    Ok((name, bundle))
}

fn invalid_bundle(place: String, error: &revoq_proto::Error) -> Error {
    let remedy = match error {
        revoq_proto::Error::EncryptedKey => "set REVOQ_CONTROL_SECRET or REVOQ_CONTROL_SECRET_FILE",
        _ => {
            "use the bundle that `revoq-control` writes at its first start (administrator.toml), or one from \
             `revoqctl administrator issue`"
        }
    };
    Error::Context { place, reason: error.to_string(), remedy: remedy.to_owned() }
}

fn no_current_context() -> Error {
    Error::Context {
        place: "context".to_owned(),
        reason: "no context is selected".to_owned(),
        remedy: "run `revoqctl context add NAME path/to/administrator.toml`, or give --context NAME|FILE"
            .to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use revoq_credentials::pem;

    use super::*;

    fn bundle(cluster: &str) -> Bundle {
        Bundle {
            cluster: cluster.to_owned(),
            endpoints: vec!["127.0.0.1:9440".to_owned()],
            authority: pem::encode(pem::CERTIFICATE, &[0x30, 1]),
            certificate: pem::encode(pem::CERTIFICATE, &[0x30, 2]),
            key: pem::encode(pem::PRIVATE_KEY, &[0x30, 3]),
        }
    }

    #[test]
    fn contexts_resolve_by_name_by_file_and_by_default() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("deep/contexts.toml");
        let contexts = ContextsFile {
            current: Some("north".to_owned()),
            contexts: [("north", bundle("N")), ("south", bundle("S"))].map(|(n, b)| (n.to_owned(), b)).into(),
        };
        contexts.save(&path).expect("saved");
        assert_eq!(ContextsFile::load(&path).expect("own output"), contexts);

        let file = directory.path().join("administrator.toml");
        std::fs::write(&file, bundle("F").to_toml()).expect("written");
        let cluster = |choice: Option<&str>| resolve(choice, &path).map(|(_, bundle)| bundle.cluster);
        assert_eq!(cluster(None).expect("current"), "N");
        assert_eq!(cluster(Some("south")).expect("named"), "S");
        assert_eq!(cluster(file.to_str()).expect("file"), "F");
        let error = cluster(Some("east")).expect_err("unknown").to_string();
        assert!(error.contains("contexts: north, south"), "{error}");
    }

    #[test]
    fn files_with_a_bom_crlf_or_utf16_are_read() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("contexts.toml");
        let file = directory.path().join("administrator.toml");
        let contexts = ContextsFile {
            current: Some("n\u{f6}rd".to_owned()),
            contexts: [("n\u{f6}rd".to_owned(), bundle("N"))].into(),
        };
        contexts.save(&path).expect("saved");
        let saved = files::read_text(&path).expect("own output");
        let marked = |text: &str| format!("\u{feff}{text}").replace('\n', "\r\n");
        let forms: [fn(&str) -> Vec<u8>; 2] = [
            |text| text.as_bytes().to_vec(),
            |text| text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        ];
        for form in forms {
            std::fs::write(&path, form(&marked(&saved))).expect("written");
            assert_eq!(resolve(None, &path).expect("current").1, bundle("N"));
            std::fs::write(&file, form(&marked(&bundle("F").to_toml()))).expect("written");
            assert_eq!(resolve(file.to_str(), &path).expect("file").1, bundle("F"));
        }
    }

    #[test]
    fn missing_context_and_invalid_files_are_errors() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("contexts.toml");
        let error = resolve(None, &path).expect_err("no context");
        assert!(error.remedy().expect("a remedy").contains("context add"));
        std::fs::write(&path, "current = 7").expect("written");
        let error = resolve(None, &path).expect_err("not a string").to_string();
        assert!(error.contains("contexts.toml"), "{error}");
        std::fs::write(&path, "cluster = 'x'").expect("written");
        let error = resolve(path.to_str(), &path).expect_err("not a bundle").to_string();
        assert!(error.contains("not an administrator bundle"), "{error}");
    }

    #[test]
    fn the_given_path_overrides_the_home_directory() {
        let home = Path::new("/home/a");
        let given = Path::new("/etc/c.toml");
        assert_eq!(path(None, Some(home)).expect("home"), Path::new("/home/a/.config/revoq/contexts.toml"));
        assert_eq!(path(Some(given), Some(home)).expect("given"), given);
        assert!(path(None, None).is_err());
    }
}
