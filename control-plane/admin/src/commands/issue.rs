//! `revoqctl certificate issue|sign|register`: new certificates and their files.
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use revoq_credentials::{AuthorityName, DeviceName};
use revoq_proto::v1::certificates_client::CertificatesClient;
use revoq_proto::{pem, v1};

use crate::app::App;
use crate::commands::arguments::ttl_ms;
use crate::error::Error;
use crate::files;
use crate::parse;
use crate::screen::{Format, details};
use crate::view::Issued;

const CERTIFICATE_FILE: &str = "cert.pem";
const KEY_FILE: &str = "key.pem";
const CHAIN_FILE: &str = "chain.pem";

/// The arguments of `certificate issue`.
#[derive(Debug, Args)]
pub struct IssueArgs {
    /// The certificate's contents and destination.
    #[command(flatten)]
    pub what: WhatArgs,
}

/// The arguments of `certificate sign`.
#[derive(Debug, Args)]
pub struct SignArgs {
    /// The certificate's contents and destination.
    #[command(flatten)]
    pub what: WhatArgs,
    /// The signing request (PKCS#10), PEM or DER; - reads standard input
    #[arg(long, value_name = "FILE")]
    pub csr: PathBuf,
}

/// The contents of a new certificate, and where to write it.
#[derive(Debug, Args)]
pub struct WhatArgs {
    /// The device; created if it does not exist
    pub device: DeviceName,
    /// The issuing authority [default: the tenant's only authority, which is created if there is none]
    #[arg(long)]
    pub authority: Option<AuthorityName>,
    /// The subject's common name [default: the one in the signing request, or else the device's name]
    #[arg(long, default_value = "", hide_default_value = true)]
    pub common_name: String,
    /// How long the certificate is valid, at most as long as its authority [default: one year]
    #[arg(long, value_parser = parse::duration, value_name = "DURATION")]
    pub ttl: Option<Duration>,
    /// A subject alternative name: DNS:name, IP:address, URI:uri or email:address; repeatable
    #[arg(long = "san", value_name = "TYPE:VALUE", value_parser = alternative_name)]
    pub alternative_names: Vec<String>,
    /// Write cert.pem, chain.pem and, for a new key, key.pem (mode 0600) to this directory instead of
    /// printing them
    #[arg(long, value_name = "DIRECTORY")]
    pub out: Option<PathBuf>,
    /// Overwrite existing files
    #[arg(long, requires = "out")]
    pub replace: bool,
}

fn alternative_name(text: &str) -> Result<String, String> {
    let known = ["DNS:", "IP:", "URI:", "email:"]
        .iter()
        .any(|prefix| text.strip_prefix(prefix).is_some_and(|value| !value.is_empty()));
    if known {
        Ok(text.to_owned())
    } else {
        Err("expected DNS:name, IP:address, URI:uri or email:address".to_owned())
    }
}

pub(super) async fn issue(app: &mut App<'_>, arguments: &IssueArgs) -> Result<(), Error> {
    let what = &arguments.what;
    let destination = Destination::prepare(what, &[CERTIFICATE_FILE, KEY_FILE, CHAIN_FILE])?;
    let request = v1::IssueCertificateRequest {
        tenant: app.tenant().await?.to_string(),
        device: what.device.to_string(),
        authority: what.authority_text(),
        common_name: what.common_name.clone(),
        ttl_ms: ttl_ms(what.ttl),
        subject_alternative_names: what.alternative_names.clone(),
    };
    let call = |channel, request| async move { CertificatesClient::new(channel).issue(request).await };
    let answer = app.api()?.change(request, call).await?;
    deliver(app, answer, destination.as_ref())
}

pub(super) async fn sign(app: &mut App<'_>, arguments: &SignArgs) -> Result<(), Error> {
    let what = &arguments.what;
    let destination = Destination::prepare(what, &[CERTIFICATE_FILE, CHAIN_FILE])?;
    let request = v1::SignCertificateRequest {
        tenant: app.tenant().await?.to_string(),
        device: what.device.to_string(),
        authority: what.authority_text(),
        common_name: what.common_name.clone(),
        ttl_ms: ttl_ms(what.ttl),
        subject_alternative_names: what.alternative_names.clone(),
        csr: files::read_der(&arguments.csr, pem::CERTIFICATE_REQUEST)?.into(),
    };
    let call = |channel, request| async move { CertificatesClient::new(channel).sign(request).await };
    let answer = app.api()?.change(request, call).await?;
    deliver(app, answer, destination.as_ref())
}

pub(super) async fn register(app: &mut App<'_>, device: &DeviceName, path: &Path) -> Result<(), Error> {
    let request = v1::RegisterCertificateRequest {
        tenant: app.tenant().await?.to_string(),
        device: device.to_string(),
        // Includes any intermediate certificates in the file.
        certificate: pem::encode_certificates(&files::read_certificates(path)?).into(),
    };
    let call = |channel, request| async move { CertificatesClient::new(channel).register(request).await };
    let answer = app.api()?.change(request, call).await?;
    let issued = Issued::registered(answer).ok_or(Error::Answer("the certificate"))?;
    app.screen.either(&issued, || details(&issued.certificate))
}

impl WhatArgs {
    fn authority_text(&self) -> String {
        self.authority.as_ref().map(ToString::to_string).unwrap_or_default()
    }
}

/// The output directory. It is checked before issuing, because a key that cannot be written is lost.
struct Destination<'a> {
    folder: &'a Path,
    replace: bool,
    /// The directories that this command created, innermost first.
    made: Vec<&'a Path>,
}

impl Drop for Destination<'_> {
    /// Removes the created directories that are still empty, so that a failed request leaves nothing behind.
    fn drop(&mut self) {
        for folder in &self.made {
            let _ = std::fs::remove_dir(folder);
        }
    }
}

impl<'a> Destination<'a> {
    fn prepare(what: &'a WhatArgs, names: &[&str]) -> Result<Option<Destination<'a>>, Error> {
        let Some(folder) = what.out.as_deref() else { return Ok(None) };
        let made = folder.ancestors().take_while(|folder| !folder.exists()).collect();
        let destination = Destination { folder, replace: what.replace, made };
        if !folder.is_dir() {
            files::make_private_folder(folder)?;
        }
        if let Some(path) = names.iter().map(|name| folder.join(name)).find(|path| path.exists())
            && !what.replace
        {
            let remedy = "this file exists; choose another directory or give --replace";
            return Err(Error::value("--out", &path.display().to_string(), remedy));
        }
        let probe = folder.join(format!(".revoqctl.{}", std::process::id()));
        files::write(&probe, "", files::PRIVATE, true)?;
        std::fs::remove_file(&probe).map_err(Error::file("write", folder))?;
        Ok(Some(destination))
    }

    fn write(&self, name: &str, content: &str, mode: u32) -> Result<String, Error> {
        let path = self.folder.join(name);
        files::write(&path, content, mode, self.replace)?;
        Ok(path.display().to_string())
    }
}

fn deliver(
    app: &mut App<'_>,
    answer: v1::IssueCertificateResponse,
    destination: Option<&Destination<'_>>,
) -> Result<(), Error> {
    let leaf = answer.chain.first().ok_or(Error::Answer("the chain"))?;
    let leaf = pem::encode(pem::CERTIFICATE, leaf);
    let mut issued = Issued::new(answer).ok_or(Error::Answer("the certificate"))?;
    issued.remarks().iter().for_each(|remark| app.note(remark));
    let Some(destination) = destination else {
        return print(app, &issued);
    };
    // Write the key first: it is the only part that cannot be retrieved again.
    if let Some(key) = issued.key_pem.take() {
        issued.files.push(destination.write(KEY_FILE, &key, files::PRIVATE)?);
    }
    issued.files.push(destination.write(CERTIFICATE_FILE, &leaf, files::PUBLIC)?);
    issued.files.push(destination.write(CHAIN_FILE, &issued.chain_pem, files::PUBLIC)?);
    app.screen.either(&issued, || {
        let files = issued.files.join(", ");
        format!("{}files:        {files}\n", details(&issued.certificate))
    })
}

/// Prints PEM to standard output, so that it can be redirected, and the details to standard error.
fn print(app: &mut App<'_>, issued: &Issued) -> Result<(), Error> {
    if app.screen.format() == Format::Table {
        app.note(details(&issued.certificate).trim_end());
    }
    if issued.key_pem.is_some() {
        app.note("The private key is shown only once and is not stored.");
    }
    app.screen.either(issued, || issued.key_pem.clone().unwrap_or_default() + &issued.chain_pem)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alternative_names_need_a_known_type_and_a_value() {
        for good in ["DNS:a.example", "IP:10.0.0.1", "URI:urn:x:y", "email:a@b"] {
            assert_eq!(alternative_name(good), Ok(good.to_owned()));
        }
        for bad in ["a.example", "DNS:", "dns:a", ""] {
            alternative_name(bad).expect_err(bad);
        }
    }
}
