//! Names the integrations that a change of `outbound_allow` cuts off.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use revoq_credentials::settings::table::OUTBOUND_ALLOW;
use revoq_integrations::outbound::{AllowList, HttpError, parse_url, resolve};
use revoq_replica::Error;
use revoq_rows::{ReadError, Reader};
use revoq_state::query;
use tokio::time::sleep;

use super::setting_values;
use super::warnings::format_truncated_list;
use crate::access::AuthorizationProof;
use crate::admin::AdminOperations;

/// How long the response waits for DNS, and how many names are resolved at once.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);
const RESOLVING_MAX: usize = 16;

/// A host that replicas contact.
struct Destination {
    kind: &'static str,
    /// The integration's tenant and name.
    name: String,
    host: String,
}

impl AdminOperations {
    /// Names the integrations that a value would cut off. `None` is the default.
    pub(crate) async fn rehearse_allow_list(
        &self,
        permit: AuthorizationProof<'_>,
        value: Option<String>,
    ) -> Result<Vec<String>, Error> {
        let proposed = value.map(setting_values::allow_list).transpose()?.unwrap_or_default();
        let reader = self.read(permit).await?;
        let destinations = at_risk(&reader, &allow_list(&reader)?, &proposed)?;
        drop(reader);
        Ok(cut_off(&destinations, &proposed).await)
    }

    /// Returns the warnings for a committed change of the list, the last of which says how to restore access.
    pub(super) async fn allow_list_warnings(
        &self,
        permit: AuthorizationProof<'_>,
        before: &AllowList,
    ) -> Result<Vec<String>, Error> {
        let reader = self.read(permit).await?;
        let after = allow_list(&reader)?;
        let destinations = at_risk(&reader, before, &after)?;
        drop(reader);
        let mut warnings = cut_off(&destinations, &after).await;
        if !warnings.is_empty() {
            warnings
                .push(format!("to restore their access, run `revoqctl setting add outbound_allow {before}`"));
        }
        Ok(warnings)
    }
}

/// Returns a warning for each kind of integration whose host the list does not allow.
async fn cut_off(destinations: &[Destination], list: &AllowList) -> Vec<String> {
    let allowed = allowed_hosts(destinations, list).await;
    let mut affected: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for Destination { kind, name, host } in destinations {
        let effect = match allowed.get(host) {
            Some(true) => continue,
            Some(false) => "this cuts off",
            None => "DNS gave no address, so this may cut off",
        };
        affected.entry((effect, *kind)).or_default().insert(format!("{name} ({host})"));
    }
    let mut warnings = Vec::new();
    for ((effect, kind), names) in &affected {
        warnings.push(format!("{effect} {kind}: {}", format_truncated_list(names.iter())));
    }
    warnings
}

/// Returns whether each host has an allowed address. A host that was not resolved in time is missing.
async fn allowed_hosts(destinations: &[Destination], list: &AllowList) -> BTreeMap<String, bool> {
    let hosts: BTreeSet<String> = destinations.iter().map(|one| one.host.clone()).collect();
    let mut lookups = Vec::new();
    for host in hosts {
        lookups.push(is_allowed(list, host));
    }
    let results = stream::iter(lookups).buffer_unordered(RESOLVING_MAX).take_until(sleep(RESOLVE_TIMEOUT));
    results.collect::<Vec<_>>().await.into_iter().flatten().collect()
}

async fn is_allowed(list: &AllowList, host: String) -> Option<(String, bool)> {
    match resolve(list, &host).await {
        Ok(_) => Some((host, true)),
        Err(HttpError::NotAllowed(_)) => Some((host, false)),
        Err(_) => None,
    }
}

pub(crate) fn allow_list(reader: &dyn Reader) -> Result<AllowList, ReadError> {
    // A value that cannot be parsed allows nothing, and must not prevent its own replacement.
    Ok(query::setting(reader, &OUTBOUND_ALLOW, None)?.parse().unwrap_or_default())
}

/// Returns all destinations if a change drops an entry of the list, and otherwise none.
fn at_risk(
    reader: &dyn Reader,
    before: &AllowList,
    after: &AllowList,
) -> Result<Vec<Destination>, ReadError> {
    if after.has_entries_of(before) { Ok(Vec::new()) } else { destinations(reader) }
}

fn destinations(reader: &dyn Reader) -> Result<Vec<Destination>, ReadError> {
    let mut found = Vec::new();
    let mut add = |kind: &'static str, name: String, urls: &[Option<&str>]| {
        for url in urls.iter().flatten().filter_map(|url| parse_url(url).ok()) {
            found.push(Destination {
                kind,
                name: name.clone(),
                host: url.host_str().unwrap_or_default().to_owned(),
            });
        }
    };
    if let Some(provider) = query::sso_provider(reader)? {
        let urls = &provider.endpoints;
        let urls = [Some(urls.token.as_str()), Some(urls.jwks.as_str()), urls.userinfo.as_deref()];
        add("single sign-on", provider.issuer.clone(), &urls);
    }
    for webhook in query::webhooks(reader, None)? {
        add("webhooks", format!("{}/{}", webhook.tenant, webhook.name), &[Some(webhook.url.as_str())]);
    }
    for issuer in query::jwt::all_issuers(reader)?.iter().filter(|issuer| !issuer.status.state.is_denied()) {
        let name = format!("{}/{}", issuer.tenant, issuer.name);
        add("the JWKS of JWT issuers", name, &[issuer.config.jwks_url.as_deref()]);
    }
    for source in query::crls::sources(reader, None)? {
        let urls = [source.config.url.as_deref(), source.config.delta_url.as_deref()];
        add("CRL sources", format!("{}/{}", source.tenant, source.name), &urls);
    }
    for bridge in query::bridges(reader, None)? {
        let name = format!("{}/{}", bridge.tenant, bridge.name);
        found.push(Destination { kind: "bridges", name, host: bridge.config.address.host });
    }
    Ok(found)
}
