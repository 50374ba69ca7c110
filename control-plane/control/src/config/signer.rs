//! The signer that holds the external keys of authorities.

use std::path::{Path, PathBuf};

use revoq_replica::Error;
use revoq_replica::signer::{ExternalSigner, TransitConfig};
use rustix::fs::{Access, access};

use super::wrong;

/// Where the kubelet puts the token of a pod's service account.
const SERVICE_ACCOUNT_TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";

/// The keys of the table `[signer]`. Set either `vault` or `command`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SignerConfig {
    /// The URL of Vault or `OpenBao`.
    pub vault: Option<String>,
    /// The path of the Transit engine.
    pub vault_mount: String,
    /// The namespace.
    pub vault_namespace: Option<String>,
    /// The CA certificates that are trusted for the server, instead of the system's.
    pub vault_ca: Option<PathBuf>,
    /// The file with the Vault token or, with `vault_role`, the token of the service account.
    pub vault_token_file: Option<PathBuf>,
    /// The role for Kubernetes authentication.
    pub vault_role: Option<String>,
    /// The path of the authentication method.
    pub vault_auth_mount: String,
    /// The program that signs.
    pub command: Option<PathBuf>,
}

impl Default for SignerConfig {
    fn default() -> SignerConfig {
        SignerConfig {
            vault: None,
            vault_mount: "transit".to_owned(),
            vault_namespace: None,
            vault_ca: None,
            vault_token_file: None,
            vault_role: None,
            vault_auth_mount: "kubernetes".to_owned(),
            command: None,
        }
    }
}

impl SignerConfig {
    /// Checks the configuration and creates the client, without contacting the signer. The token may not exist yet.
    pub(crate) fn open(&self) -> Result<Option<ExternalSigner>, Error> {
        let failed = |key, value: &str, remedy: &str| wrong(key, value, remedy).map(|()| None);
        let Some(address) = &self.vault else {
            if *self != (SignerConfig { command: self.command.clone(), ..SignerConfig::default() }) {
                return failed("signer.vault", "", "required with the other signer.vault_ keys");
            }
            return self.command.as_deref().map(command).transpose();
        };
        if self.command.is_some() {
            return failed("signer.vault", address, "signer.command is also set; set only one of the two");
        }
        if self.vault_auth_mount != SignerConfig::default().vault_auth_mount && self.vault_role.is_none() {
            return failed("signer.vault_role", "", "required with signer.vault_auth_mount");
        }
        let of_pod = self.vault_role.as_ref().map(|_| PathBuf::from(SERVICE_ACCOUNT_TOKEN));
        let Some(token_file) = self.vault_token_file.clone().or(of_pod) else {
            return failed(
                "signer.vault_token_file",
                "",
                "set it, or signer.vault_role for Kubernetes authentication",
            );
        };
        let transit = ExternalSigner::transit(TransitConfig {
            address: address.clone(),
            mount: self.vault_mount.clone(),
            namespace: self.vault_namespace.clone(),
            ca: self.vault_ca.clone(),
            token_file,
            role: self.vault_role.clone(),
            auth_mount: self.vault_auth_mount.clone(),
        });
        match transit {
            Ok(signer) => Ok(Some(signer)),
            Err(problem) => failed("signer.vault", address, &format!("cannot configure TLS: {problem}")),
        }
    }
}

fn command(program: &Path) -> Result<ExternalSigner, Error> {
    if !program.is_file() || access(program, Access::EXEC_OK).is_err() {
        let remedy = "expected the path of an executable file, without arguments";
        wrong("signer.command", &program.display().to_string(), remedy)?;
    }
    // A bare name would be searched for in `PATH`.
    Ok(ExternalSigner::command(std::path::absolute(program).unwrap_or_else(|_| program.to_owned())))
}
