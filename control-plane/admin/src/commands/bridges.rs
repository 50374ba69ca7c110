//! `revoqctl bridge`: exchanges messages with other MQTT brokers.
use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use revoq_credentials::bridge::{BridgeDirection, BridgeRule, OfflineQueue};
use revoq_credentials::names::BridgeName;
use revoq_credentials::{DeviceName, pem, x509};
use revoq_proto::v1;
use revoq_proto::v1::bridges_client::BridgesClient;
use revoq_proto::v1::declaration::Object;

use super::changed;
use super::logins::password;
use super::webhooks::queue::{self, QueueCommand, QueueOwner};
use crate::api::{ControlPlaneClient, rpc};
use crate::app::CommandContext;
use crate::commands::configuration::RepeatArgs;
use crate::error::Error;
use crate::fence::WaitArgs;
use crate::files;
use crate::view::{Bridge, List};

/// Exchange messages with other MQTT brokers
#[derive(Debug, Subcommand)]
pub enum BridgeCommand {
    /// Forward messages to and from another broker, the peer
    Create(CreateBridgeArgs),
    /// Change a bridge and reconnect at once; the backlog is kept. --in and --out replace the rules of their direction, and --topic all rules
    #[command(alias = "set")]
    Update(UpdateBridgeArgs),
    /// List bridges, with their backlogs and last errors
    #[command(visible_alias = "status")]
    List,
    /// Show a bridge and its status
    Show {
        /// The name of the bridge
        name: BridgeName,
    },
    /// The commands that webhooks have too.
    #[command(flatten)]
    Queue(QueueCommand),
    /// Delete a bridge; its device remains
    Delete {
        /// The name of the bridge
        name: BridgeName,
        /// Discard the backlog and the messages that are queued at the peer, instead of failing
        #[arg(long)]
        force: bool,
        /// Whether to wait for the fence
        #[command(flatten)]
        wait: WaitArgs,
    },
}

/// The arguments of `bridge create`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("rules").args(["inbound", "outbound", "topic"]).required(true).multiple(true))]
pub struct CreateBridgeArgs {
    /// The peer: `mqtt://HOST[:PORT]`, or `mqtts://HOST[:PORT]` for TLS. The setting `outbound_allow` must allow it
    #[arg(long)]
    url: String,
    #[command(flatten)]
    common: BridgeArgs,
    #[command(flatten)]
    repeat: RepeatArgs,
}

/// The arguments of `bridge update`.
#[derive(Debug, Args)]
pub struct UpdateBridgeArgs {
    /// The new URL of the peer. A stored password or key must be given again
    #[arg(long)]
    url: Option<String>,
    #[command(flatten)]
    common: BridgeArgs,
    /// Remove these stored values
    #[arg(long, value_enum, value_delimiter = ',', value_name = "VALUE")]
    remove: Vec<StoredValue>,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum StoredValue {
    Username,
    Password,
    Certificate,
    Ca,
    Alpn,
    StateTopic,
}

#[derive(Debug, Args)]
struct BridgeArgs {
    /// The name of the bridge
    name: BridgeName,
    /// Send the messages that match this filter to the peer; can be repeated
    #[arg(long = "out", value_name = "FILTER")]
    outbound: Vec<String>,
    /// Receive the messages that match this filter from the peer; can be repeated
    #[arg(long = "in", value_name = "FILTER")]
    inbound: Vec<String>,
    /// The prefix of every filter in this cluster, such as site/
    #[arg(long, value_name = "PREFIX")]
    local_prefix: Option<String>,
    /// The prefix of every filter at the peer
    #[arg(long, value_name = "PREFIX")]
    remote_prefix: Option<String>,
    /// A rule in the syntax of mosquitto's topic option, such as 'data/# both 1 here/ there/'; can be repeated
    #[arg(long, value_name = "RULE", conflicts_with_all = ["local_prefix", "remote_prefix"])]
    topic: Vec<BridgeRule>,
    /// The device that publishes inbound messages, which is created if necessary [default: bridge-NAME]
    #[arg(long, value_name = "ID")]
    device: Option<DeviceName>,
    /// The MQTT version: 3.1.1 or 5 [default for a new bridge: 5]
    #[arg(long, value_name = "VERSION")]
    protocol: Option<String>,
    /// The client ID at the peer [default: revoq-NAME- and 8 characters]
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// The username at the peer
    #[arg(long)]
    username: Option<String>,
    /// Read the password from this file, or - for standard input
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// The client certificate, followed by its intermediates
    #[arg(long, alias = "cert", value_name = "FILE")]
    certificate: Option<PathBuf>,
    /// The unencrypted private key of the client certificate, in PEM
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Trust only these CA certificates [default: those of the system]
    #[arg(long, alias = "cafile", value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Request this protocol in the TLS handshake, such as x-amzn-mqtt-ca
    #[arg(long, value_name = "PROTOCOL")]
    alpn: Option<String>,
    /// Start a new session at the peer with each connection [default for a new bridge: false]
    #[arg(long, value_name = "BOOL")]
    clean_session: Option<bool>,
    /// Keep the RETAIN flag of outbound messages [default for a new bridge: true]
    #[arg(long, value_name = "BOOL")]
    retain: Option<bool>,
    /// Send at most this many messages per second; 0 removes the limit
    #[arg(long, value_name = "N")]
    rate: Option<u32>,
    /// The outbound messages that wait for the next connection: all, qos1 or none [default for a new bridge: all]
    #[arg(long, value_name = "MESSAGES")]
    offline_queue: Option<OfflineQueue>,
    /// Publish 1 to this topic at the peer on connecting, and leave 0 as a will
    #[arg(long, value_name = "TOPIC")]
    state_topic: Option<String>,
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`], [`Error::File`], [`Error::Input`], [`Error::Unconfirmed`].
pub async fn run(app: &mut CommandContext<'_>, command: BridgeCommand) -> Result<(), Error> {
    let tenant = app.tenant().await?.to_string();
    let api = app.api()?;
    let named = |name: &BridgeName| v1::BridgeName { tenant: tenant.clone(), name: name.to_string() };
    let (response, summary, wait) = match command {
        BridgeCommand::Create(CreateBridgeArgs { url, common, repeat }) => {
            let request = common.request(tenant, Some(url), common.rules())?;
            let declared =
                v1::BridgeWithOptions { bridge: Some(request.clone()), options: Some(common.options()) };
            if repeat.is_done(app, &request.tenant, &request.name, Object::Bridge(declared)).await? {
                return Ok(());
            }
            let response = configure(&api, true, request, common.options()).await?;
            app.note(&format!(
                "the bridge connects in the background; see `revoqctl bridge show {}`",
                common.name
            ));
            (response, format!("created bridge {}", common.name), WaitArgs::default())
        }
        BridgeCommand::Update(UpdateBridgeArgs { url, common, remove, wait }) => {
            let mut rules = common.rules();
            if rules.is_empty() && (common.local_prefix.is_some() || common.remote_prefix.is_some()) {
                rules = api.read(named(&common.name), rpc!(BridgesClient::show)).await?.rules;
            }
            let mut request = common.request(tenant.clone(), url, rules)?;
            if let Some(direction) = common.kept_direction() {
                let stored = api.read(named(&common.name), rpc!(BridgesClient::show)).await?.rules;
                request.rules.extend(limit_to(direction, stored));
            }
            let mut options = common.options();
            remove.iter().try_for_each(|value| value.remove_from(&mut request, &mut options))?;
            let response = configure(&api, false, request, options).await?;
            (response, format!("updated bridge {}", common.name), wait)
        }
        BridgeCommand::Delete { name, force, wait } => {
            let request = v1::DeleteBridgeRequest { tenant, name: name.to_string(), force };
            (api.change(request, rpc!(BridgesClient::delete)).await?, format!("deleted bridge {name}"), wait)
        }
        BridgeCommand::List => {
            api.check_version().await?;
            let found = api.read(v1::ListBridgesRequest { tenant }, rpc!(BridgesClient::list)).await?;
            return app.output.list(&List::<Bridge>::new(found.revision, found.bridges));
        }
        BridgeCommand::Show { name } => {
            api.check_version().await?;
            return app.output.one(&Bridge::from(api.read(named(&name), rpc!(BridgesClient::show)).await?));
        }
        BridgeCommand::Queue(command) => return queue::run(app, QueueOwner::Bridge, command).await,
    };
    let text = format!("{summary}; revision {}\n", response.revision);
    changed::show(app, &api, response.into(), wait, text).await
}

/// Creates or updates a bridge.
pub(super) async fn configure(
    api: &ControlPlaneClient,
    is_new: bool,
    bridge: v1::ConfigureBridgeRequest,
    options: v1::BridgeOptions,
) -> Result<v1::ChangeResponse, Error> {
    let options = (options != v1::BridgeOptions::default()).then_some(options);
    if options.is_some() {
        api.check_version().await?;
    }
    let request = v1::ConfigureBridgeRequest { options, ..bridge };
    match is_new {
        true => api.long_change(request, rpc!(BridgesClient::create)).await,
        false => api.long_change(request, rpc!(BridgesClient::update)).await,
    }
}

impl BridgeArgs {
    fn options(&self) -> v1::BridgeOptions {
        v1::BridgeOptions {
            clean_session: self.clean_session,
            retain: self.retain,
            rate: self.rate,
            alpn: self.alpn.clone(),
            state_topic: self.state_topic.clone(),
            offline_queue: self.offline_queue.map(|messages| messages.to_string()),
        }
    }

    fn rules(&self) -> Vec<v1::BridgeRule> {
        let mut rules: Vec<v1::BridgeRule> = self.topic.iter().cloned().map(Into::into).collect();
        for (direction, filters) in
            [(BridgeDirection::Out, &self.outbound), (BridgeDirection::In, &self.inbound)]
        {
            rules.extend(filters.iter().map(|filter| v1::BridgeRule {
                direction: direction.to_string(),
                filter: filter.clone(),
                qos: 1,
                ..Default::default()
            }));
        }
        rules
    }

    /// The direction whose rules an update keeps, if it replaces only those of the other.
    fn kept_direction(&self) -> Option<BridgeDirection> {
        match (&self.topic[..], &self.inbound[..], &self.outbound[..]) {
            ([], [], [_, ..]) => Some(BridgeDirection::In),
            ([], [_, ..], []) => Some(BridgeDirection::Out),
            _ => None,
        }
    }

    /// Reads the files, and gives the prefixes to `rules`.
    fn request(
        &self,
        tenant: String,
        url: Option<String>,
        rules: Vec<v1::BridgeRule>,
    ) -> Result<v1::ConfigureBridgeRequest, Error> {
        let with_prefixes = |rule: v1::BridgeRule| v1::BridgeRule {
            local_prefix: self.local_prefix.clone().unwrap_or(rule.local_prefix),
            remote_prefix: self.remote_prefix.clone().unwrap_or(rule.remote_prefix),
            ..rule
        };
        Ok(v1::ConfigureBridgeRequest {
            tenant,
            name: self.name.to_string(),
            url,
            rules: rules.into_iter().map(with_prefixes).collect(),
            device: self.device.as_ref().map(ToString::to_string),
            protocol: self.protocol.clone(),
            client_id: self.client_id.clone(),
            username: self.username.clone(),
            password: self.password_file.as_deref().map(read_password).transpose()?,
            certificate: self.certificate.as_deref().map(read_certificates).transpose()?,
            key: self.key.as_deref().map(files::read_private_key).transpose()?,
            ca: self.ca.as_deref().map(read_certificates).transpose()?,
            ..Default::default()
        })
    }
}

impl StoredValue {
    fn remove_from(
        self,
        request: &mut v1::ConfigureBridgeRequest,
        options: &mut v1::BridgeOptions,
    ) -> Result<(), Error> {
        let field = match self {
            StoredValue::Username => &mut request.username,
            StoredValue::Password => &mut request.password,
            StoredValue::Certificate => &mut request.certificate,
            StoredValue::Ca => &mut request.ca,
            StoredValue::Alpn => &mut options.alpn,
            StoredValue::StateTopic => &mut options.state_topic,
        };
        if field.replace(String::new()).is_some_and(|given| !given.is_empty()) {
            return Err(Error::Usage(
                "--remove names a value that is also given; omit one of them".to_owned(),
            ));
        }
        Ok(())
    }
}

fn limit_to(direction: BridgeDirection, rules: Vec<v1::BridgeRule>) -> Vec<v1::BridgeRule> {
    let kept = direction.to_string();
    let both = BridgeDirection::Both.to_string();
    let matching = rules.into_iter().filter(|rule| rule.direction == kept || rule.direction == both);
    matching.map(|rule| v1::BridgeRule { direction: kept.clone(), ..rule }).collect()
}

/// An empty password would remove the stored one.
fn read_password(path: &Path) -> Result<String, Error> {
    let text = Some(password::read(Some(path))?).filter(|text| !text.is_empty());
    text.ok_or_else(|| Error::Usage(format!("{}: the password is empty", path.display())))
}

fn read_certificates(path: &Path) -> Result<String, Error> {
    let all = files::read_certificates(path)?;
    for der in &all {
        x509::parse(der).map_err(|error| Error::Usage(format!("{}: {error}", path.display())))?;
    }
    Ok(pem::encode_certificates(&all))
}
