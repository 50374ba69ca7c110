//! `revoqctl crl`: follows the certificate revocation lists of external authorities.
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use revoq_credentials::CrlSourceName;
use revoq_proto::v1;
use revoq_proto::v1::crl_files_client::CrlFilesClient;
use revoq_proto::v1::crls_client::CrlsClient;

use crate::api::rpc;
use crate::app::CommandContext;
use crate::commands::changed;
use crate::commands::revocation::transition::{is_interactive, prompt_yes};
use crate::error::Error;
use crate::fence::{WaitArgs, require_effective, rows_of_batches};
use crate::output::{OutputFormat, rows};
use crate::view::{CrlImport, CrlSource, CrlSourceList};
use crate::{files, parse};

/// Follow the certificate revocation lists (CRLs) of external authorities
#[derive(Debug, Subcommand)]
pub enum CrlCommand {
    /// Import the CRL at a URL, now and periodically
    Follow(FollowCrlArgs),
    /// Import a full or delta CRL from a file
    Import(ImportCrlArgs),
    /// Download the CRLs of a source now
    Refresh(CrlTargetArgs),
    /// Change the options of a source
    Set(SetCrlArgs),
    /// Show one source, or all sources and the issuers that no CRL covers
    #[command(visible_aliases = ["list", "show"])]
    Status {
        /// The name of the source
        name: Option<CrlSourceName>,
    },
    /// Accept the next full CRL even if it is older, as after the CA was restored from a backup
    Reset(ConfirmedCrlArgs),
    /// Remove a source and lift its holds; registered certificates that it revoked stay revoked
    #[command(alias = "delete")]
    Remove(ConfirmedCrlArgs),
    /// Create sources for the CRL distribution points in the tenant's certificates
    Discovery {
        /// Whether to create sources. Existing sources stay
        #[arg(value_parser = ["on", "off"])]
        state: String,
    },
}

/// The source that receives a CRL.
#[derive(Debug, Args)]
pub struct CrlTargetArgs {
    /// The name of the source; use one source for each CA key and partition
    name: CrlSourceName,
    /// Count the affected certificates and sessions, and change nothing
    #[arg(long, conflicts_with_all = crate::fence::WAITING)]
    dry_run: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Debug, Args)]
struct CrlIssuerArgs {
    /// The certificate of the CA that signs the CRL, if it is not an authority or a registered intermediate
    #[arg(long, value_name = "FILE")]
    issuer: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct CrlOptionArgs {
    /// The URL of the delta CRL, if the full CRL does not name it; '' removes it
    #[arg(long, value_name = "URL")]
    delta_url: Option<String>,
    /// The time between downloads [default for a new source: 5m]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    interval: Option<Duration>,
    /// Suspend all certificates of the issuer once the CRL has been stale for this long [default for a new
    /// source: never]
    #[arg(long, value_name = "DURATION|never", value_parser = lockout_ms)]
    lockout_after: Option<u64>,
    #[command(flatten)]
    issuer: CrlIssuerArgs,
}

/// The arguments of `crl follow`.
#[derive(Debug, Args)]
pub struct FollowCrlArgs {
    #[command(flatten)]
    target: CrlTargetArgs,
    /// The URL of the full CRL. The setting `outbound_allow` must allow its address
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    url: String,
    #[command(flatten)]
    options: CrlOptionArgs,
}

/// The arguments of `crl set`.
#[derive(Debug, Args)]
pub struct SetCrlArgs {
    /// The name of the source
    name: CrlSourceName,
    /// The URL of the full CRL; '' removes it
    #[arg(long)]
    url: Option<String>,
    #[command(flatten)]
    options: CrlOptionArgs,
}

/// The arguments of `crl import`.
#[derive(Debug, Args)]
pub struct ImportCrlArgs {
    #[command(flatten)]
    target: CrlTargetArgs,
    /// One CRL in DER or PEM; - is standard input
    file: PathBuf,
    #[command(flatten)]
    issuer: CrlIssuerArgs,
}

/// The arguments of `crl reset` and `crl remove`.
#[derive(Debug, Args)]
pub struct ConfirmedCrlArgs {
    /// The name of the source
    name: CrlSourceName,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`], [`Error::File`], [`Error::NotFound`], [`Error::Declined`], [`Error::Unconfirmed`],
/// [`Error::FenceUnavailable`].
pub async fn run(app: &mut CommandContext<'_>, command: CrlCommand) -> Result<(), Error> {
    let tenant = app.tenant().await?.to_string();
    match command {
        CrlCommand::Follow(FollowCrlArgs { target, url, options }) => {
            configure(app, tenant, &target, Some(url), options).await
        }
        CrlCommand::Set(SetCrlArgs { name, url, options }) => {
            let target = CrlTargetArgs { name, dry_run: false, wait: WaitArgs::default() };
            configure(app, tenant, &target, url, options).await
        }
        CrlCommand::Import(arguments) => import(app, tenant, arguments).await,
        CrlCommand::Refresh(target) => refresh(app, tenant, &target).await,
        CrlCommand::Status { name } => status(app, tenant, name).await,
        CrlCommand::Reset(source) => {
            let request = source.confirm(app, tenant, "An outdated CRL can then lift holds.")?;
            let response = app.api()?.change(request, rpc!(CrlsClient::reset)).await?;
            show_change(app, response, format!("{} accepts its next full CRL", source.name)).await
        }
        CrlCommand::Remove(source) => {
            let effect =
                "This lifts the source's holds, and accepts listed certificates that were never registered.";
            let request = source.confirm(app, tenant, effect)?;
            let response = app.api()?.change(request, rpc!(CrlsClient::remove)).await?;
            show_change(app, response, format!("removed {}", source.name)).await
        }
        CrlCommand::Discovery { state } => {
            let request = v1::SetCrlDiscoveryRequest { tenant, enabled: state == "on" };
            let response = app.api()?.change(request, rpc!(CrlsClient::set_discovery)).await?;
            show_change(app, response, format!("discovery is {state}")).await
        }
    }
}

async fn configure(
    app: &mut CommandContext<'_>,
    tenant: String,
    target: &CrlTargetArgs,
    url: Option<String>,
    options: CrlOptionArgs,
) -> Result<(), Error> {
    let request = v1::ConfigureCrlSourceRequest {
        tenant,
        name: target.name.to_string(),
        issuer: options.issuer.read()?.into(),
        url,
        delta_url: options.delta_url,
        interval_ms: options.interval.map(milliseconds),
        lockout_after_ms: options.lockout_after,
        dry_run: target.dry_run,
    };
    let response = app.api()?.long_change(request, rpc!(CrlsClient::configure)).await?;
    show_import(app, target, response).await
}

async fn import(app: &mut CommandContext<'_>, tenant: String, arguments: ImportCrlArgs) -> Result<(), Error> {
    let ImportCrlArgs { target, file, issuer } = arguments;
    let request = v1::ImportCrlRequest {
        tenant,
        name: target.name.to_string(),
        crl: files::read_crl(&file)?.into(),
        issuer: issuer.read()?.into(),
        dry_run: target.dry_run,
    };
    let response = app.api()?.long_change(request, rpc!(CrlFilesClient::import)).await?;
    show_import(app, &target, response).await
}

async fn refresh(app: &mut CommandContext<'_>, tenant: String, target: &CrlTargetArgs) -> Result<(), Error> {
    let request =
        v1::RefreshCrlSourceRequest { tenant, name: target.name.to_string(), dry_run: target.dry_run };
    let response = app.api()?.long_change(request, rpc!(CrlsClient::refresh)).await?;
    show_import(app, target, response).await
}

async fn status(
    app: &mut CommandContext<'_>,
    tenant: String,
    name: Option<CrlSourceName>,
) -> Result<(), Error> {
    let response = app.api()?.read(v1::ListCrlSourcesRequest { tenant }, rpc!(CrlsClient::list)).await?;
    let list = CrlSourceList::from(response);
    if let Some(value) = name.as_ref().map(ToString::to_string) {
        let found = list.items.iter().find(|source| source.name == value);
        let remedy = "`revoqctl crl status` shows all sources";
        app.warn(found.and_then(partial_warning).as_slice());
        return app.output.one(found.ok_or(Error::NotFound { what: "CRL source", value, remedy })?);
    }
    app.output.document_or_text(&list, || rows(&list.items))?;
    if app.output.format() == OutputFormat::Table {
        let errors = list
            .items
            .iter()
            .filter_map(|source| Some(format!("{}: {}", source.name, source.error.as_ref()?)));
        let uncovered =
            list.uncovered_issuers.iter().map(|issuer| format!("no CRL covers the issuer {issuer}"));
        app.warn(
            &errors.chain(list.items.iter().filter_map(partial_warning)).chain(uncovered).collect::<Vec<_>>(),
        );
        if list.discovery {
            app.note("Discovery of distribution points is on.");
        }
    }
    Ok(())
}

fn partial_warning(source: &CrlSource) -> Option<String> {
    source.problems.iter().any(|problem| problem == "partial").then(|| format!(
            "{}: the followed CRLs may not cover every partition or key of {}; refresh or import this source to \
             see what is missing", source.name, source.issuer))
}

async fn show_import(
    app: &mut CommandContext<'_>,
    target: &CrlTargetArgs,
    response: v1::CrlImportResponse,
) -> Result<(), Error> {
    app.warn(&response.warnings);
    // The change is committed even if waiting fails.
    let waited = target.wait.or_for_denial(!target.dry_run).run(&app.api()?, response.revision).await;
    let mut result = CrlImport::new(target.dry_run, response);
    let failed = waited.map(|fence| result.fence = fence).err();
    app.output.document_or_text(&result, || {
        result.summary() + &result.fence.as_ref().map_or(String::new(), rows_of_batches)
    })?;
    failed.map_or_else(|| require_effective(result.fence.as_ref()), Err)
}

async fn show_change(
    app: &mut CommandContext<'_>,
    response: v1::ChangeResponse,
    text: String,
) -> Result<(), Error> {
    let api = app.api()?;
    let text = format!("{text}; revision {}\n", response.revision);
    changed::show(app, &api, response.into(), WaitArgs::default(), text).await
}

impl CrlIssuerArgs {
    fn read(&self) -> Result<Vec<u8>, Error> {
        self.issuer.as_ref().map_or(Ok(Vec::new()), |path| files::read_issuer(path))
    }
}

impl ConfirmedCrlArgs {
    fn confirm(
        &self,
        app: &mut CommandContext<'_>,
        tenant: String,
        effect: &str,
    ) -> Result<v1::CrlSourceName, Error> {
        if !self.yes && is_interactive() {
            prompt_yes(app, effect)?;
        }
        Ok(v1::CrlSourceName { tenant, name: self.name.to_string() })
    }
}

/// The API represents `never` as 0.
fn lockout_ms(text: &str) -> Result<u64, String> {
    match parse::duration(text).map(milliseconds) {
        _ if text == "never" => Ok(0),
        Ok(ms @ 1..) => Ok(ms),
        _ => Err("give a duration of at least 1s, or never".to_owned()),
    }
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
