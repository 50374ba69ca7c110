//! `revoqctl context`: manages the contexts file.
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use revoq_credentials::pem;
use revoq_credentials::x509;
use revoq_proto::context::Bundle;
use serde::Serialize;

use crate::app::CommandContext;
use crate::contexts::{self, ContextsFile};
use crate::error::Error;
use crate::files;
use crate::view::{List, Tabular, Timestamp};

/// Manage contexts, which select a cluster and an administrator identity
///
/// A context is a saved bundle: the replicas' addresses, and an administrator's certificate and key. The replica that
/// bootstraps a cluster writes the first bundle, administrator.toml, to its data directory. The contexts file contains
/// private keys, and is created with mode 0600.
///
/// A value of --context that contains `/` or ends in `.toml` is a path: a bundle, or a replica's data directory. A data
/// directory grants full access even if all administrator certificates have expired, and the audit log then records
/// your actions under the replica's name.
#[derive(Debug, Subcommand)]
pub enum ContextCommand {
    /// Add a context from a bundle, or from certificate and key files
    Add(AddContextArgs),
    /// List the contexts
    List,
    /// Set the current context
    Use {
        /// The context's name
        name: String,
    },
    /// Show a context, without its key
    Show {
        /// The context's name, or a bundle file [default: the context in use]
        name: Option<String>,
    },
    /// Remove a context
    Remove {
        /// The context's name
        name: String,
    },
}

/// The arguments of `context add`.
#[derive(Debug, Args)]
pub struct AddContextArgs {
    /// The context's name
    pub name: String,
    /// A bundle: the administrator.toml written by `revoq-control`, or the output of
    /// `revoqctl administrator issue`
    #[arg(required_unless_present_all = ["authority", "certificate", "key"])]
    pub bundle: Option<PathBuf>,
    /// Instead of a bundle: the cluster authority's certificate, PEM; requires --endpoint
    #[arg(long, value_name = "FILE", conflicts_with = "bundle", requires = "endpoint")]
    pub authority: Option<PathBuf>,
    /// Instead of a bundle: the administrator's certificate, PEM
    #[arg(long, value_name = "FILE", conflicts_with = "bundle")]
    pub certificate: Option<PathBuf>,
    /// Instead of a bundle: the administrator's private key, PEM
    #[arg(long, value_name = "FILE", conflicts_with = "bundle")]
    pub key: Option<PathBuf>,
    /// Make this the current context; the first context becomes current automatically
    #[arg(long = "use")]
    pub make_current: bool,
    /// Replace an existing context of the same name
    #[arg(long)]
    pub replace: bool,
}

/// A context, as `context list` and `context show` print it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ContextSummary {
    /// The context's name.
    pub name: String,
    /// Whether this is the current context.
    pub current: bool,
    /// The cluster's name.
    pub cluster: String,
    /// The replicas' addresses.
    pub endpoints: Vec<String>,
    /// The subject of the administrator's certificate.
    pub administrator: String,
    /// When the administrator's certificate expires.
    pub not_after: Timestamp,
}

impl ContextSummary {
    fn new(name: &str, bundle: &Bundle, current: bool) -> ContextSummary {
        let der = pem::decode_all("certificate", pem::CERTIFICATE, &bundle.certificate).ok();
        let parsed = der.and_then(|mut all| x509::parse(&all.swap_remove(0)).ok());
        ContextSummary {
            name: name.to_owned(),
            current,
            cluster: bundle.cluster.clone(),
            endpoints: bundle.endpoints.clone(),
            administrator: parsed.as_ref().map_or("unreadable".to_owned(), |p| p.subject_text.clone()),
            not_after: Timestamp(parsed.map(|p| p.not_after)),
        }
    }
}

impl Tabular for ContextSummary {
    const COLUMNS: &'static [&'static str] =
        &["current", "name", "cluster", "administrator", "not_after", "endpoints"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        vec![
            ("current", if self.current { "*" } else { "" }.to_owned()),
            ("name", self.name.clone()),
            ("cluster", self.cluster.clone()),
            ("administrator", self.administrator.clone()),
            ("not_after", self.not_after.to_string()),
            ("endpoints", self.endpoints.join(",")),
        ]
    }
}

/// Runs the command, without contacting the cluster.
///
/// # Errors
/// [`Error::Context`], [`Error::File`].
pub fn run(app: &mut CommandContext<'_>, command: ContextCommand) -> Result<(), Error> {
    let path = app.contexts_path()?;
    let mut contexts = ContextsFile::load(&path)?;
    match command {
        ContextCommand::Add(arguments) => {
            add(app, &mut contexts, arguments)?;
            contexts.save(&path)
        }
        ContextCommand::List => {
            let is_current = |name: &String| contexts.current.as_ref() == Some(name);
            let views =
                contexts.contexts.iter().map(|(name, b)| ContextSummary::new(name, b, is_current(name)));
            app.output.list(&List { revision: None, items: views.collect() })
        }
        ContextCommand::Use { name } => {
            contexts.named(&name)?;
            contexts.current = Some(name);
            contexts.save(&path)
        }
        ContextCommand::Show { name } => {
            let choice = name.or_else(|| app.global().context.clone());
            let (name, bundle) = contexts::resolve(choice.as_deref(), &path)?;
            let current = contexts.current.as_ref() == Some(&name);
            app.output.one(&ContextSummary::new(&name, &bundle, current))
        }
        ContextCommand::Remove { name } => {
            contexts.named(&name)?;
            contexts.contexts.remove(&name);
            contexts.current = contexts.current.filter(|current| *current != name);
            contexts.save(&path)
        }
    }
}

fn add(
    app: &CommandContext<'_>,
    contexts: &mut ContextsFile,
    arguments: AddContextArgs,
) -> Result<(), Error> {
    if contexts.contexts.contains_key(&arguments.name) && !arguments.replace {
        return Err(Error::Context {
            place: format!("context {:?}", arguments.name),
            reason: "already exists".to_owned(),
            remedy: "choose another name, or give --replace".to_owned(),
        });
    }
    if arguments.name.is_empty() || arguments.name.contains('/') || arguments.name.ends_with(".toml") {
        return Err(Error::value(
            "NAME",
            &arguments.name,
            "a context name must not be empty, contain `/` or end in `.toml`",
        ));
    }
    let mut bundle = match (&arguments.bundle, &arguments.authority, &arguments.certificate, &arguments.key) {
        (Some(path), ..) => contexts::read_bundle(path)?,
        (None, Some(authority), Some(certificate), Some(key)) => Bundle {
            cluster: arguments.name.clone(),
            endpoints: app.global().endpoint.clone(),
            authority: certificates(authority)?,
            certificate: certificates(certificate)?,
            key: files::read_private_key(key)?,
        },
        _ => return Err(Error::Usage("give a bundle, or --authority, --certificate and --key".to_owned())),
    };
    if !app.global().endpoint.is_empty() {
        bundle.endpoints.clone_from(&app.global().endpoint);
    }
    bundle.check()?;
    if arguments.make_current || contexts.current.is_none() {
        contexts.current = Some(arguments.name.clone());
    }
    contexts.contexts.insert(arguments.name, bundle);
    Ok(())
}

/// Reads the certificates of a PEM file, without any surrounding text.
fn certificates(path: &Path) -> Result<String, Error> {
    let path = &files::chain_path(path)?;
    let text = files::read_pem(path)?;
    let chain = pem::decode_all(&path.display().to_string(), pem::CERTIFICATE, &text)?;
    Ok(pem::encode_certificates(&chain))
}
