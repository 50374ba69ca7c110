//! `revoqctl renewal`: renewal settings and enrolment tokens.
use std::time::Duration;

use clap::Subcommand;
use revoq_credentials::{AuthorityName, DeviceName};
use revoq_proto::v1;
use revoq_proto::v1::renewals_client::RenewalsClient;

use crate::api::rpc;
use crate::app::CommandContext;
use crate::commands::arguments::{LimitArg, ttl_ms};
use crate::commands::pages::{self, FetchedPage};
use crate::error::Error;
use crate::parse;
use crate::view::{CommittedChange, EnrolmentToken, EnrolmentTokenCreated, RenewalSettings};

/// Let devices renew their certificates and enrol, over MQTT or EST
#[derive(Debug, Subcommand)]
pub enum RenewalCommand {
    /// Enable renewal and enrolment for the tenant, or replace all its renewal settings
    Enable {
        /// The issuing authority [default: that of the old certificate, or else the tenant's only one]
        #[arg(long, value_name = "NAME")]
        authority: Option<AuthorityName>,
        /// The lifetime of new certificates, which is shortened by up to 10% at random [default: 365d]
        #[arg(long, value_parser = parse::lifetime)]
        ttl: Option<Duration>,
        /// Let devices exchange a registered certificate, such as a manufacturer's, for an issued one
        #[arg(long)]
        accept_external: bool,
    },
    /// Disable renewal and enrolment; existing certificates stay valid
    Disable,
    /// Show the tenant's renewal settings
    Show,
    /// Manage one-time tokens, with which devices obtain their first certificate
    #[command(subcommand)]
    Token(EnrolmentTokenCommand),
}

/// The subcommands of `renewal token`.
#[derive(Debug, Subcommand)]
pub enum EnrolmentTokenCommand {
    /// Create or replace a device's token; it is shown only once
    Create {
        /// The device; created if it does not exist
        device: DeviceName,
        /// How long the token is valid [default: 7d]
        #[arg(long, value_parser = parse::lifetime)]
        ttl: Option<Duration>,
    },
    /// List tokens, with the certificates that were issued for them
    List(LimitArg),
    /// Delete a device's token; a certificate that was issued for it stays valid
    Delete {
        /// The device
        device: DeviceName,
    },
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`].
pub async fn run(app: &mut CommandContext<'_>, command: RenewalCommand) -> Result<(), Error> {
    let tenant = app.tenant().await?.to_string();
    match command {
        RenewalCommand::Enable { authority, ttl, accept_external } => {
            let text = format!("renewal is enabled for tenant {tenant}");
            let authority = authority.map_or_default(|name| name.to_string());
            let request =
                v1::EnableRenewalRequest { tenant, authority, ttl_ms: ttl_ms(ttl), accept_external };
            let response = app.api()?.change(request, rpc!(RenewalsClient::enable)).await?;
            report(app, response, &text)
        }
        RenewalCommand::Disable => {
            let text = format!("renewal is disabled for tenant {tenant}");
            let response =
                app.api()?.change(v1::RenewalTenant { tenant }, rpc!(RenewalsClient::disable)).await?;
            report(app, response, &text)
        }
        RenewalCommand::Show => {
            let response = app.api()?.read(v1::RenewalTenant { tenant }, rpc!(RenewalsClient::show)).await?;
            app.output.one(&RenewalSettings::from(response))
        }
        RenewalCommand::Token(command) => token(app, tenant, command).await,
    }
}

async fn token(
    app: &mut CommandContext<'_>,
    tenant: String,
    command: EnrolmentTokenCommand,
) -> Result<(), Error> {
    let api = app.api()?;
    match command {
        EnrolmentTokenCommand::Create { device, ttl } => {
            let request =
                v1::CreateEnrolmentTokenRequest { tenant, device: device.to_string(), ttl_ms: ttl_ms(ttl) };
            let created =
                EnrolmentTokenCreated::from(api.change(request, rpc!(RenewalsClient::create_token)).await?);
            let until = created.not_after;
            app.note(&format!(
                "Enrolment token of device {device}, valid until {until}; it is not shown again:"
            ));
            app.output.document_or_text(&created, || format!("{}\n", created.text))
        }
        EnrolmentTokenCommand::List(LimitArg { limit }) => {
            let fetch = async |page_size, page_token| {
                let request =
                    v1::ListEnrolmentTokensRequest { tenant: tenant.clone(), page_size, page_token };
                let page = api.read(request, rpc!(RenewalsClient::list_tokens)).await?;
                let items = page.tokens.into_iter().map(EnrolmentToken::from).collect();
                Ok(FetchedPage { items, next_page_token: page.next_page_token, revision: page.revision })
            };
            app.output.list(&pages::collect("enrolment tokens", limit, fetch).await?)
        }
        EnrolmentTokenCommand::Delete { device } => {
            let request = v1::DeleteEnrolmentTokenRequest { tenant, device: device.to_string() };
            let response = api.change(request, rpc!(RenewalsClient::delete_token)).await?;
            report(app, response, &format!("the enrolment token of device {device} is deleted"))
        }
    }
}

fn report(app: &mut CommandContext<'_>, response: v1::ChangeResponse, text: &str) -> Result<(), Error> {
    let change = CommittedChange::from(response);
    app.warn(&change.warnings);
    app.output.document_or_text(&change, || format!("{text}; revision {}\n", change.revision))
}
