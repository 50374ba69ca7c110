//! Trusted authorities, and the sources of their CRLs.

use revoq_api::view::plural;
use revoq_credentials::{Authority, AuthorityName, CrlSourceName, Millis, Selector, State, TenantName, x509};
use revoq_integrations::outbound::parse_url;
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_proto::v1::declaration::Object;
use revoq_replica::Error;
use revoq_replica::crl_sources::default_config;
use revoq_rows::{ReadError, Reader};
use revoq_state::revocation::crl::{CrlSource, CrlSourceConfig, CrlStep};
use revoq_state::{Operation, plan, query};

use super::export::TenantExport;
use super::rehearsal::{Commit, Compared, Difference, Obstacle, Rehearsal, Target, check_not_denied, denial};
use crate::admin::AdminOperations;
use crate::admin::authorities::crls::update_config;
use crate::admin::authorities::{check_trustable, one_certificate, row};
use crate::admin::certificates::first_use::replacement;

pub(super) fn export(export: &mut TenantExport<'_>, now: Millis) -> Result<(), ReadError> {
    for authority in query::list_authorities(export.reader, export.tenant)? {
        if authority.sealed_key.is_some() {
            export.note(&format!("left out authority {}, whose key only a backup holds", authority.name));
            continue;
        }
        let expiry = (authority.not_after < now).then(|| "the authority has expired".to_owned());
        let excluded = denial("the authority", authority.status.state).or(expiry);
        export.add(authority.name.as_str(), describe(&authority), excluded);
    }
    for source in query::crls::sources(export.reader, Some(export.tenant))? {
        if source.config.is_discovered {
            continue;
        }
        if source.config.url.is_none() {
            export.note(&format!(
                "CRL source {} has no URL, so a copy needs `revoqctl crl import`",
                source.name
            ));
        }
        export.add(source.name.as_str(), describe_source(&source.config), None);
    }
    Ok(())
}

impl AdminOperations {
    pub(super) async fn compare_authority<'a>(
        &'a self,
        rehearsal: &mut Rehearsal,
        target: &Target<'a>,
        declared: v1::TrustAuthorityRequest,
    ) -> Compared<'a> {
        let tenant = target.tenant.clone();
        let name: AuthorityName = parse("name", &target.name)?;
        let stored = query::authority(rehearsal, &tenant, &name)?;
        if stored.as_ref().is_some_and(|stored| stored.sealed_key.is_some()) {
            let remedy = "this authority issues its certificates here; give another name";
            return Err(Error::invalid("name", name, remedy).into());
        }
        if target.remove {
            let Some(stored) = stored else { return Ok(None) };
            return self.remove_authority(rehearsal, target, &stored).await;
        }
        let first_use =
            declared.first_use.clone().map(|rule| replacement(rule, stored.as_ref())).transpose()?;
        let der = one_certificate(&declared.certificate)?;
        let wanted = Authority { first_use, ..row(tenant.clone(), name.clone(), der, None, rehearsal.time)? };
        let Some(stored) = stored else { return self.add_trusted(rehearsal, target, wanted, declared).await };
        if stored.der != wanted.der {
            let remedy = "an authority keeps its certificate; declare the new one under another name";
            return Err(Error::invalid("certificate", wanted.fingerprint, remedy).into());
        }
        let denial = denial("the authority", stored.status.state);
        rehearsal.warnings.extend(denial.map(|denial| format!("{denial}, and stays so")));
        if stored.first_use == wanted.first_use {
            return Ok(None);
        }
        let operation =
            Operation::SetFirstUse { tenant, authority: name, first_use: wanted.first_use.clone() };
        let commit = rehearsal.propose(vec![operation])?;
        Ok(Some(Difference::new(Some(describe(&stored)), Some(describe(&wanted)), commit)))
    }

    async fn add_trusted<'a>(
        &'a self,
        rehearsal: &mut Rehearsal,
        target: &Target<'a>,
        authority: Authority,
        declared: v1::TrustAuthorityRequest,
    ) -> Compared<'a> {
        if let Some(denial) = denied_predecessor(rehearsal, &authority)? {
            return Err(Obstacle::Withheld(format!("{denial}, and has the same key")));
        }
        check_trustable(&authority, rehearsal.time)?;
        self.check_overlap(target.permit, &authority).await?;
        plan::check_namesakes(rehearsal, &authority.tenant, std::slice::from_ref(&authority.der))?;
        let after = Some(describe(&authority));
        rehearsal.perform(&Operation::CreateAuthority { authority })?;
        let tenant = target.tenant.to_string();
        let name = target.name.clone();
        let commit = Commit::Call(Box::pin(async move {
            let done = self.trust_authority(v1::TrustAuthorityRequest { tenant, name, ..declared }).await?;
            Ok(v1::ChangeResponse { revision: done.revision, warnings: done.warnings })
        }));
        Ok(Some(Difference::new(None, after, commit)))
    }

    async fn remove_authority<'a>(
        &'a self,
        rehearsal: &mut Rehearsal,
        target: &Target<'a>,
        stored: &Authority,
    ) -> Compared<'a> {
        check_not_denied(denial("the authority", stored.status.state))?;
        let selector = Selector::Authority { tenant: stored.tenant.clone(), name: stored.name.clone() };
        let commit = self.rehearse_deletion(rehearsal, target, selector).await?;
        Ok(Some(Difference::new(Some(describe(stored)), None, commit)))
    }

    pub(super) async fn compare_crl_source<'a>(
        &'a self,
        rehearsal: &mut Rehearsal,
        target: &Target<'a>,
        declared: v1::ConfigureCrlSourceRequest,
    ) -> Compared<'a> {
        let tenant = &target.tenant;
        let name: CrlSourceName = parse("name", &target.name)?;
        let stored = query::crls::source(rehearsal, tenant, &name)?;
        if target.remove {
            return stored.map_or(Ok(None), |stored| remove_source(rehearsal, &stored));
        }
        let request = with_defaults(target, declared);
        let mut config = stored.as_ref().map_or_else(default_config, |stored| stored.config.clone());
        update_config(&mut config, &request)?;
        let old = stored.as_ref().map(|stored| &stored.config);
        if old == Some(&config) {
            return Ok(None);
        }
        let is_still_due = |due| config.locks_out(due, rehearsal.time);
        if stored
            .as_ref()
            .is_some_and(|stored| stored.is_locked_out && !stored.next_update.is_some_and(is_still_due))
        {
            let reason = "the change would end the lockout of a stale CRL; to do so, run `revoqctl crl set`";
            return Err(Obstacle::Withheld(reason.to_owned()));
        }
        plan::check_source_namesakes(rehearsal, tenant, &name, &config)?;
        let operation = CrlStep::Configure { config: config.clone() }.on(tenant, &name);
        rehearsal.perform(&operation)?;
        if query::crls::source(rehearsal, tenant, &name)?.is_some_and(|source| source.is_locked_out) {
            rehearsal
                .warnings
                .push("the CRL is stale, so all certificates of its issuer are suspended".to_owned());
        }
        let has_url = config.url.is_some() || config.delta_url.is_some();
        let commit =
            if has_url && old.is_none_or(|old| old.url != config.url || old.delta_url != config.delta_url) {
                self.try_download(rehearsal, target, &config, &request).await?;
                Commit::Call(Box::pin(async move {
                    let done = self.configure_crl_source(request).await?;
                    Ok(v1::ChangeResponse { revision: done.revision, warnings: done.warnings })
                }))
            } else {
                Commit::Operations(vec![operation])
            };
        Ok(Some(Difference::new(old.map(describe_source), Some(describe_source(&config)), commit)))
    }

    /// Downloads the CRLs in a dry run, unless that depends on an earlier declaration.
    async fn try_download(
        &self,
        rehearsal: &mut Rehearsal,
        target: &Target<'_>,
        config: &CrlSourceConfig,
        request: &v1::ConfigureCrlSourceRequest,
    ) -> Result<(), Error> {
        let mut is_possible = query::tenant(&*rehearsal.current, &target.tenant)?.is_some();
        let has_same_roots = roots(&*rehearsal.current, &target.tenant)? == roots(rehearsal, &target.tenant)?;
        for (field, url) in [("url", config.url.clone()), ("delta_url", config.delta_url.clone())] {
            let Some(url) = url.and_then(|url| parse_url(&url).ok()) else { continue };
            is_possible &= rehearsal.check_host(field, url.host_str().unwrap_or_default()).await?;
            is_possible &= has_same_roots || url.scheme() == "http";
        }
        if !rehearsal.dry_run {
            return Ok(());
        }
        if !is_possible {
            rehearsal.warnings.push("the CRL can be downloaded only after the earlier changes".to_owned());
            return Ok(());
        }
        let trial = v1::ConfigureCrlSourceRequest { dry_run: true, ..request.clone() };
        let tried = self.configure_crl_source(trial).await?;
        let sessions: u64 = tried.sessions.iter().map(|count| count.sessions).sum();
        rehearsal.warnings.extend(tried.warnings);
        rehearsal
            .warnings
            .extend((sessions > 0).then(|| format!("the CRL cuts {}", plural(sessions, "session"))));
        Ok(())
    }
}

fn remove_source<'a>(rehearsal: &mut Rehearsal, stored: &CrlSource) -> Compared<'a> {
    if stored.entries > 0 || stored.pending.is_some() || stored.is_locked_out || stored.awaited.is_some() {
        let reason = "removing the source would accept certificates that it denies; to do so, run `revoqctl crl remove`";
        return Err(Obstacle::Withheld(reason.to_owned()));
    }
    let commit = rehearsal.propose(vec![CrlStep::Remove {}.on(&stored.tenant, &stored.name)])?;
    Ok(Some(Difference::new(Some(describe_source(&stored.config)), None, commit)))
}

/// Describes a denied authority whose certificates a new one could accept.
fn denied_predecessor(reader: &dyn Reader, new: &Authority) -> Result<Option<String>, ReadError> {
    if let Some(name) = plan::revoked_predecessor(reader, new)? {
        return Ok(denial(&format!("the deleted authority {name}"), State::Revoked));
    }
    let key = |authority: &Authority| x509::parse(&authority.der).ok().map(|parsed| parsed.spki);
    let mut same =
        query::list_authorities(reader, &new.tenant)?.into_iter().filter(|old| key(old) == key(new));
    Ok(same.find_map(|old| denial(&format!("authority {}", old.name), old.status.state)))
}

/// The certificates that can verify the server of a CRL.
fn roots(reader: &dyn Reader, tenant: &TenantName) -> Result<Vec<Vec<u8>>, ReadError> {
    Ok(query::list_authorities(reader, tenant)?.into_iter().map(|authority| authority.der).collect())
}

fn with_defaults(
    target: &Target<'_>,
    declared: v1::ConfigureCrlSourceRequest,
) -> v1::ConfigureCrlSourceRequest {
    v1::ConfigureCrlSourceRequest {
        tenant: target.tenant.to_string(),
        name: target.name.clone(),
        issuer: declared.issuer,
        url: Some(declared.url.unwrap_or_default()),
        delta_url: Some(declared.delta_url.unwrap_or_default()),
        interval_ms: Some(declared.interval_ms.unwrap_or(default_config().interval_ms)),
        lockout_after_ms: Some(declared.lockout_after_ms.unwrap_or_default()),
        dry_run: false,
    }
}

fn describe(authority: &Authority) -> Object {
    Object::Authority(v1::TrustAuthorityRequest {
        certificate: authority.der.clone().into(),
        first_use: authority.first_use.as_ref().map(v1::FirstUse::from),
        ..Default::default()
    })
}

fn describe_source(config: &CrlSourceConfig) -> Object {
    Object::CrlSource(v1::ConfigureCrlSourceRequest {
        issuer: config.issuer.clone().into(),
        url: config.url.clone(),
        delta_url: config.delta_url.clone(),
        interval_ms: Some(config.interval_ms).filter(|ms| *ms != default_config().interval_ms),
        lockout_after_ms: config.lockout_after_ms,
        ..Default::default()
    })
}
