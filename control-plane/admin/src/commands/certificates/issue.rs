//! `revoqctl certificate issue|sign|register`: new certificates and their files.
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use revoq_credentials::{AuthorityName, DeviceName, pem};
use revoq_proto::v1;
use revoq_proto::v1::certificates_client::CertificatesClient;

use crate::api::rpc;
use crate::app::CommandContext;
use crate::commands::arguments::ttl_ms;
use crate::error::Error;
use crate::files::{self, CERTIFICATE_FILE, CHAIN_FILE, KEY_FILE};
use crate::output::{OutputFormat, details};
use crate::parse;
use crate::view::IssuedCertificateView;

/// The arguments of `certificate issue`.
#[derive(Debug, Args)]
pub struct IssueCertificateArgs {
    /// The certificate's contents and destination.
    #[command(flatten)]
    pub what: NewCertificateArgs,
}

/// The arguments of `certificate sign`.
#[derive(Debug, Args)]
pub struct SignCertificateArgs {
    /// The certificate's contents and destination.
    #[command(flatten)]
    pub what: NewCertificateArgs,
    /// The signing request (PKCS#10): PEM, DER, or a modem's response to AT%KEYGEN; - reads standard input
    #[arg(long, value_name = "FILE")]
    pub csr: PathBuf,
}

/// The contents of a new certificate, and where to write it.
#[derive(Debug, Args)]
pub struct NewCertificateArgs {
    /// The device; created if it does not exist
    pub device: DeviceName,
    /// The issuing authority [default: the tenant's only one, which is created if there is none, or else the one that renews]
    #[arg(long)]
    pub authority: Option<AuthorityName>,
    /// The subject's common name [default: the one in the signing request, or else the device's name]
    #[arg(long, default_value = "", hide_default_value = true)]
    pub common_name: String,
    /// How long the certificate is valid, at most as long as its authority [default: one year]
    #[arg(long, value_parser = parse::lifetime, value_name = "DURATION")]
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

pub(crate) async fn issue(
    app: &mut CommandContext<'_>,
    arguments: &IssueCertificateArgs,
) -> Result<(), Error> {
    let what = &arguments.what;
    let destination = OutputDirectory::prepare(what, &[CERTIFICATE_FILE, KEY_FILE, CHAIN_FILE])?;
    let request = v1::IssueCertificateRequest {
        tenant: app.tenant().await?.to_string(),
        device: what.device.to_string(),
        authority: what.authority_text(),
        common_name: what.common_name.clone(),
        ttl_ms: ttl_ms(what.ttl),
        subject_alternative_names: what.alternative_names.clone(),
    };
    let response = app.api()?.change(request, rpc!(CertificatesClient::issue)).await?;
    deliver(app, response, destination.as_ref())
}

pub(crate) async fn sign(app: &mut CommandContext<'_>, arguments: &SignCertificateArgs) -> Result<(), Error> {
    let what = &arguments.what;
    let destination = OutputDirectory::prepare(what, &[CERTIFICATE_FILE, CHAIN_FILE])?;
    let request = v1::SignCertificateRequest {
        tenant: app.tenant().await?.to_string(),
        device: what.device.to_string(),
        authority: what.authority_text(),
        common_name: what.common_name.clone(),
        ttl_ms: ttl_ms(what.ttl),
        subject_alternative_names: what.alternative_names.clone(),
        csr: files::read_der(&arguments.csr, pem::CERTIFICATE_REQUEST)?.into(),
    };
    let response = app.api()?.change(request, rpc!(CertificatesClient::sign)).await?;
    deliver(app, response, destination.as_ref())
}

pub(crate) async fn register(
    app: &mut CommandContext<'_>,
    device: &DeviceName,
    path: &Path,
) -> Result<(), Error> {
    let request = v1::RegisterCertificateRequest {
        tenant: app.tenant().await?.to_string(),
        device: device.to_string(),
        // Includes any intermediate certificates in the file.
        certificate: pem::encode_certificates(&files::read_certificates(path)?).into(),
    };
    let response = app.api()?.change(request, rpc!(CertificatesClient::register)).await?;
    let issued =
        IssuedCertificateView::registered(response).ok_or(Error::IncompleteResponse("the certificate"))?;
    app.output.document_or_text(&issued, || details(&issued.certificate))
}

impl NewCertificateArgs {
    fn authority_text(&self) -> String {
        self.authority.as_ref().map_or_default(ToString::to_string)
    }
}

/// The output directory. It is checked before issuing, because a key that cannot be written is lost.
struct OutputDirectory<'a> {
    directory: &'a Path,
    replace: bool,
    /// The directories that this command created, innermost first.
    created: Vec<&'a Path>,
}

impl Drop for OutputDirectory<'_> {
    /// Removes the created directories that are still empty, so that a failed request leaves nothing behind.
    fn drop(&mut self) {
        for directory in &self.created {
            let _ = std::fs::remove_dir(directory);
        }
    }
}

impl<'a> OutputDirectory<'a> {
    fn prepare(what: &'a NewCertificateArgs, names: &[&str]) -> Result<Option<OutputDirectory<'a>>, Error> {
        let Some(directory) = what.out.as_deref() else { return Ok(None) };
        let created = directory.ancestors().take_while(|directory| !directory.exists()).collect();
        let destination = OutputDirectory { directory, replace: what.replace, created };
        if !directory.is_dir() {
            files::create_private_directory(directory)?;
        }
        if let Some(path) = names.iter().map(|name| directory.join(name)).find(|path| path.exists())
            && !what.replace
        {
            let remedy = "this file exists; choose another directory or give --replace";
            return Err(Error::value("--out", &path.display().to_string(), remedy));
        }
        revoq_proto::durable::draft(&directory.join("probe"), files::PRIVATE)
            .map_err(Error::file("write", directory))?;
        Ok(Some(destination))
    }

    fn write(&self, name: &str, content: &str, mode: u32) -> Result<String, Error> {
        let path = self.directory.join(name);
        files::write(&path, content, mode, self.replace)?;
        Ok(path.display().to_string())
    }
}

fn deliver(
    app: &mut CommandContext<'_>,
    response: v1::IssueCertificateResponse,
    destination: Option<&OutputDirectory<'_>>,
) -> Result<(), Error> {
    let leaf = response.chain.first().ok_or(Error::IncompleteResponse("the chain"))?;
    let leaf = pem::encode(pem::CERTIFICATE, leaf);
    let mut issued =
        IssuedCertificateView::new(response).ok_or(Error::IncompleteResponse("the certificate"))?;
    issued.notes().iter().for_each(|remark| app.note(remark));
    let Some(destination) = destination else {
        return print(app, &issued);
    };
    // Write the key first: it is the only part that cannot be retrieved again.
    if let Some(key) = issued.key_pem.take() {
        issued.files.push(destination.write(KEY_FILE, &key, files::PRIVATE)?);
    }
    issued.files.push(destination.write(CERTIFICATE_FILE, &leaf, files::PUBLIC)?);
    issued.files.push(destination.write(CHAIN_FILE, &issued.chain_pem, files::PUBLIC)?);
    app.output.document_or_text(&issued, || {
        let files = issued.files.join(", ");
        format!("{}files:        {files}\n", details(&issued.certificate))
    })
}

/// Prints PEM to standard output, so that it can be redirected, and the details to standard error.
fn print(app: &mut CommandContext<'_>, issued: &IssuedCertificateView) -> Result<(), Error> {
    if app.output.format() == OutputFormat::Table {
        app.note(details(&issued.certificate).trim_end());
    }
    if issued.key_pem.is_some() {
        app.note("The private key is shown only once and is not stored.");
    }
    app.output.document_or_text(issued, || issued.key_pem.clone().unwrap_or_default() + &issued.chain_pem)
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
