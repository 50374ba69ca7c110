//! `revoqctl tenant`: isolated namespaces.

pub mod device;
mod usage;

use clap::{Args, Subcommand};
use revoq_credentials::{Selector, TenantName, Transition};
use revoq_proto::v1;
use revoq_proto::v1::declaration::Object;
use revoq_proto::v1::tenants_client::TenantsClient;

use super::revocation::transition::{self, RevocationArgs, TransitionArgs};
use crate::api::rpc;
use crate::app::CommandContext;
use crate::commands::configuration::RepeatArgs;
use crate::error::Error;
use crate::view::{CommittedChange, List, Tenant};

/// Manage tenants: isolated namespaces of devices, authorities and topics
#[derive(Debug, Subcommand)]
pub enum TenantCommand {
    /// Create a tenant
    Create {
        /// The tenant's name
        name: TenantName,
        /// Whether the tenant may exist.
        #[command(flatten)]
        repeat: RepeatArgs,
    },
    /// List the tenants
    List,
    /// Show what tenants use, beside their quotas
    Usage {
        /// Show only this tenant, in detail
        name: Option<TenantName>,
    },
    /// Reject a tenant's clients until it is reactivated, and cut its sessions
    Suspend(TenantTransitionArgs<TransitionArgs>),
    /// Undo a suspension
    Reactivate(TenantTransitionArgs<TransitionArgs>),
    /// Permanently reject a tenant's clients, and cut its sessions
    #[command(mut_arg("expect", transition::show_expect))]
    Revoke(TenantTransitionArgs<RevocationArgs>),
    /// Delete a tenant; its audit entries are kept
    #[command(mut_arg("expect", transition::show_expect))]
    Delete(TenantTransitionArgs<TransitionArgs>),
}

/// A tenant's name, and the options of a transition.
#[derive(Debug, Args)]
pub struct TenantTransitionArgs<A: Args> {
    /// The tenant's name
    pub name: TenantName,
    /// The options of the transition.
    #[command(flatten)]
    pub how: A,
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`], and those of [`transition::run`].
pub async fn run(app: &mut CommandContext<'_>, command: TenantCommand) -> Result<(), Error> {
    match command {
        TenantCommand::Create { name, repeat } => {
            let declared = Object::TenantOptions(v1::TenantDeclaration::default());
            if repeat.is_done(app, name.as_str(), name.as_str(), declared).await? {
                return Ok(());
            }
            let request = v1::CreateTenantRequest { name: name.to_string() };
            let response = app.api()?.change(request, rpc!(TenantsClient::create)).await?;
            let text = format!("tenant {name} created; revision {}\n", response.revision);
            app.output.document_or_text(&CommittedChange::from(response), || text)
        }
        TenantCommand::List => {
            let response = app.api()?.read(v1::ListTenantsRequest {}, rpc!(TenantsClient::list)).await?;
            app.output.list(&List::<Tenant>::new(response.revision, response.tenants))
        }
        TenantCommand::Usage { name } => usage::run(app, name).await,
        TenantCommand::Suspend(of) => change(app, of.name, Transition::Suspend, &of.how).await,
        TenantCommand::Reactivate(of) => change(app, of.name, Transition::Reactivate, &of.how).await,
        TenantCommand::Revoke(of) => {
            change(app, of.name, Transition::Revoke(of.how.reason), &of.how.how).await
        }
        TenantCommand::Delete(of) => change(app, of.name, Transition::Delete, &of.how).await,
    }
}

async fn change(
    app: &mut CommandContext<'_>,
    name: TenantName,
    transition: Transition,
    options: &TransitionArgs,
) -> Result<(), Error> {
    transition::run(app, Selector::Tenant(name), transition, options).await
}
