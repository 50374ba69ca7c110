//! Reads input files, and writes certificates and keys.
use std::borrow::Cow;
use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use revoq_credentials::pem;
use revoq_proto::{CRL_BYTES_MAX, durable, input};

use crate::error::Error;
use crate::source_status;

/// The file mode for keys: readable only by the owner.
pub const PRIVATE: u32 = 0o600;
/// The file mode for certificates: readable by everyone.
pub const PUBLIC: u32 = 0o644;
/// The files that `certificate issue --out` writes.
pub(crate) const CERTIFICATE_FILE: &str = "cert.pem";
pub(crate) const CHAIN_FILE: &str = "chain.pem";
pub(crate) const KEY_FILE: &str = "key.pem";
/// The maximum size of a list of passwords or revocations, in MiB.
const LIST_MIB_MAX: u64 = 64;

/// Reads a small file; `-` is standard input.
///
/// # Errors
/// [`Error::File`], including if the file is too large.
pub fn read(path: &Path) -> Result<Vec<u8>, Error> {
    let is_stdin = path == Path::new("-");
    let content = if is_stdin { input::take(io::stdin().lock()) } else { input::read(path) };
    content.map_err(Error::file("read", path))
}

/// Like [`read`], but decodes the file as text.
///
/// # Errors
/// [`Error::File`], including if the text is not UTF-8 and has no byte order mark.
pub fn read_text(path: &Path) -> Result<String, Error> {
    let text = input::text(&read(path)?).map(Cow::into_owned);
    text.map_err(Error::file("read", path))
}

/// Like [`read_text`], for a PEM file.
pub(crate) fn read_pem(path: &Path) -> Result<String, Error> {
    input::pem_text(&read(path)?).map(Cow::into_owned).map_err(Error::file("read", path))
}

/// Reads a DER file, or the first block with this label in a PEM file.
///
/// # Errors
/// [`Error::File`] or [`Error::Input`].
pub fn read_der(path: &Path, label: &str) -> Result<Vec<u8>, Error> {
    Ok(pem::der_or_pem(&path.display().to_string(), label, &read(path)?)?)
}

/// Returns `path`, or the certificate file in it if it is a directory that `certificate issue --out` wrote.
pub(crate) fn certificate_path(path: &Path) -> Result<PathBuf, Error> {
    file_or_issued(path, &[CERTIFICATE_FILE, CHAIN_FILE])
}

/// Like [`certificate_path`], but prefers the file that continues with the certificate's issuers.
pub(crate) fn chain_path(path: &Path) -> Result<PathBuf, Error> {
    file_or_issued(path, &[CHAIN_FILE, CERTIFICATE_FILE])
}

/// Returns `path`, or the first of `names` that exists in it if it is a directory.
fn file_or_issued(path: &Path, names: &[&str]) -> Result<PathBuf, Error> {
    if !path.is_dir() {
        return Ok(path.to_owned());
    }
    names.iter().map(|name| path.join(name)).find(|file| file.exists()).ok_or_else(|| {
        let text = format!("this directory contains no {}: name a file", names.join(" or "));
        Error::file("read", path)(io::Error::other(text))
    })
}

/// Reads an issuer's certificate as DER. For a directory that `certificate issue --out` wrote, this is the
/// issuer of the certificate in it.
pub(crate) fn read_issuer(path: &Path) -> Result<Vec<u8>, Error> {
    if !path.is_dir() {
        return read_der(path, pem::CERTIFICATE);
    }
    let chain = file_or_issued(path, &[CHAIN_FILE])?;
    read_certificates(&chain)?.into_iter().nth(1).ok_or_else(|| {
        Error::file("read", &chain)(io::Error::other("the chain contains no issuer: name the issuer's file"))
    })
}

/// Reads all certificates in a file as DER, or the chain in a directory that `certificate issue --out` wrote.
/// Returns at least one.
///
/// # Errors
/// As [`read_der`], and [`Error::File`] if the file marks a certificate as denied.
pub fn read_certificates(path: &Path) -> Result<Vec<Vec<u8>>, Error> {
    let path = &chain_path(path)?;
    let content = read(path)?;
    if let Some(line) = denying_line(&content).map_err(Error::file("read", path))? {
        let text = format!(
            "line {line} gives the certificate a status other than active. `revoqctl certificate import` keeps the \
             status of JSON. To accept the certificate anyway, give only its PEM block"
        );
        return Err(Error::file("use", path)(io::Error::other(text)));
    }
    Ok(pem::der_or_all_pem(&path.display().to_string(), pem::CERTIFICATE, &content)?)
}

/// Returns the line that marks the certificate of a file as denied.
pub(crate) fn denying_line(content: &[u8]) -> io::Result<Option<usize>> {
    if pem::is_der(content) { Ok(None) } else { Ok(source_status::denying_line(&input::pem_text(content)?)) }
}

/// Reads the private key of a PEM file or of a directory that `certificate issue --out` wrote, without any
/// surrounding text.
pub(crate) fn read_private_key(path: &Path) -> Result<String, Error> {
    let path = &file_or_issued(path, &[KEY_FILE])?;
    let text = read_pem(path)?;
    let key = pem::private_key(&path.display().to_string(), &text)?;
    Ok(pem::encode(&key.label, &key.der))
}

/// Reads a list, which may be larger than other files; `-` is standard input.
///
/// # Errors
/// As [`read_text`].
pub fn read_list(path: &Path) -> Result<String, Error> {
    input::text(&read_large(path, LIST_MIB_MAX)?).map(Cow::into_owned).map_err(Error::file("read", path))
}

/// Like [`read`], with a size limit in MiB.
///
/// # Errors
/// As [`read`].
pub fn read_large(path: &Path, mib_max: u64) -> Result<Vec<u8>, Error> {
    read_limited(path, mib_max, "split the file")
}

/// Reads a CRL; `-` is standard input.
pub(crate) fn read_crl(path: &Path) -> Result<Vec<u8>, Error> {
    read_limited(path, CRL_BYTES_MAX as u64 >> 20, "use DER, or have the CA partition the CRL")
}

fn read_limited(path: &Path, mib_max: u64, remedy: &str) -> Result<Vec<u8>, Error> {
    let read = |source: &mut dyn Read| {
        let mut content = Vec::new();
        source.take((mib_max << 20) + 1).read_to_end(&mut content)?;
        if content.len() as u64 > mib_max << 20 {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("larger than {mib_max} MiB: {remedy}"),
            ));
        }
        if [b"PK\x03\x04", b"\xd0\xcf\x11\xe0"].iter().any(|signature| content.starts_with(*signature)) {
            let text = "this is a spreadsheet or a ZIP archive: save the sheet as CSV, or unpack the archive";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Ok(content)
    };
    let is_stdin = path == Path::new("-");
    let content = if is_stdin {
        read(&mut io::stdin().lock())
    } else {
        fs::File::open(path).and_then(|mut file| read(&mut file))
    };
    content.map_err(Error::file("read", path))
}

/// Reads an audit log export of any size.
///
/// # Errors
/// [`Error::File`], including for a character device, whose input may never end.
pub fn read_export(path: &Path) -> Result<Vec<u8>, Error> {
    let read = || {
        let mut file = fs::File::open(path)?;
        if file.metadata()?.file_type().is_char_device() {
            return Err(io::Error::other("this is a device, not an exported audit log"));
        }
        let mut content = Vec::new();
        file.read_to_end(&mut content)?;
        Ok(content)
    };
    read().map_err(Error::file("read", path))
}

/// Writes a file durably, overwriting an existing one only if `replace` is set.
///
/// The mode is set before any content is written.
///
/// # Errors
/// [`Error::File`].
pub fn write(path: &Path, content: &str, mode: u32, replace: bool) -> Result<(), Error> {
    let written = if replace {
        durable::replace(path, content.as_bytes(), mode).map(drop)
    } else {
        durable::write_new(path, content.as_bytes(), mode)
    };
    written.map_err(Error::file("write", path))
}

/// Creates a directory and its parents, accessible only to the owner.
///
/// # Errors
/// [`Error::File`].
pub fn create_private_directory(path: &Path) -> Result<(), Error> {
    durable::create_directory(path, 0o700).map_err(Error::file("create", path))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn write_sets_the_mode_and_overwrites_only_on_request() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("a/key.pem");
        create_private_directory(path.parent().expect("a parent directory")).expect("created");
        write(&path, "one", PRIVATE, false).expect("new");
        let error = write(&path, "two", PRIVATE, false).expect_err("exists").to_string();
        assert!(error.contains("key.pem"), "{error}");
        assert_eq!(read_text(&path).expect("readable"), "one");
        write(&path, "two", PRIVATE, true).expect("replaced");
        assert_eq!(read_text(&path).expect("readable"), "two");
        let mode = fs::metadata(&path).expect("the file exists").permissions().mode();
        assert_eq!(mode & 0o777, PRIVATE);
        assert_eq!(
            fs::read_dir(directory.path().join("a")).expect("listed").count(),
            1,
            "no temporary file remains"
        );
    }

    #[test]
    fn large_files_are_rejected() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("large");
        fs::write(&path, vec![b'x'; 1 + (1 << 20)]).expect("written");
        assert!(read(&path).expect_err("too large").to_string().contains("larger than 1 MiB"));
        assert_eq!(read_list(&path).expect("a list may be longer").len(), 1 + (1 << 20));
        let endless = read_list(Path::new("/dev/zero")).expect_err("endless input").to_string();
        assert!(endless.contains("larger than 64 MiB"), "{endless}");
    }
}
