//! Describes the stored configuration as declarations.

use revoq_api::AdminAction;
use revoq_credentials::{Tenant, TenantName};
use revoq_proto::v1;
use revoq_proto::v1::declaration::Object;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::{ReadError, Reader};
use revoq_state::query;

use super::rehearsal::denial;
use super::{authorities, jwt_issuers, logins, policies, settings, webhooks};
use crate::admin::{AdminOperations, ensure_tenant_exists, tenants};

/// Collects the declarations of one tenant.
pub(super) struct TenantExport<'a> {
    pub(super) reader: &'a dyn Reader,
    pub(super) tenant: &'a TenantName,
    /// The tenant's denial, which excludes all its objects.
    denial: Option<String>,
    response: &'a mut v1::ExportConfigurationResponse,
}

impl TenantExport<'_> {
    pub(super) fn add(&mut self, name: &str, object: Object, excluded: Option<String>) {
        self.response.declarations.push(v1::Declaration {
            tenant: self.tenant.to_string(),
            name: name.to_owned(),
            object: Some(object),
            remove: false,
            excluded: self.denial.clone().or(excluded).unwrap_or_default(),
        });
    }

    pub(super) fn note(&mut self, text: &str) {
        self.response.notes.push(format!("tenant {}: {text}", self.tenant));
    }
}

impl AdminOperations {
    pub(crate) async fn export_configuration(
        &self,
        _: v1::ExportConfigurationRequest,
    ) -> Result<v1::ExportConfigurationResponse, Error> {
        let permit = self.permit(AdminAction::ExportConfiguration)?;
        let reader = self.read(permit).await?;
        let scope = permit.tenant().cloned();
        let operations = self.clone();
        run_blocking(move || {
            let mut response =
                v1::ExportConfigurationResponse { revision: reader.applied(), ..Default::default() };
            let visible: Vec<Tenant> = match &scope {
                Some(own) => {
                    ensure_tenant_exists(&reader, own)?;
                    query::tenant(&reader, own)?.into_iter().collect()
                }
                None => {
                    response.declarations = settings::export_cluster(&reader)?;
                    tenants::all(&reader)?
                }
            };
            for Tenant { name, status, .. } in &visible {
                let denial = denial("the tenant", status.state);
                let response = &mut response;
                operations.export_tenant(&mut TenantExport {
                    reader: &reader,
                    tenant: name,
                    denial,
                    response,
                })?;
            }
            Ok(response)
        })
        .await
    }

    fn export_tenant(&self, export: &mut TenantExport<'_>) -> Result<(), ReadError> {
        settings::export(export)?;
        policies::export(export)?;
        authorities::export(export, self.now())?;
        jwt_issuers::export(export)?;
        logins::export(export)?;
        webhooks::export(export)?;
        self.export_bridges(export)
    }
}
