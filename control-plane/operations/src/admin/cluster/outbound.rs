//! Names the integrations that a change of `outbound_allow` cuts off.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use revoq_credentials::settings::control::OUTBOUND_ALLOW;
use revoq_replica::outbound::{AllowList, HttpError, parse_url, resolve};
use revoq_rows::{ReadError, Reader};
use revoq_state::query;
use tokio::time::sleep;

use super::warnings::format_truncated_list;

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

/// A change that dropped an entry of the allow list.
pub(super) struct NarrowedAllowList {
    before: AllowList,
    after: AllowList,
    destinations: Vec<Destination>,
}

impl NarrowedAllowList {
    /// Returns `None` if the current list has all entries of `before`.
    pub(super) fn since(
        reader: &dyn Reader,
        before: AllowList,
    ) -> Result<Option<NarrowedAllowList>, ReadError> {
        let after = allow_list(reader)?;
        if after.has_entries_of(&before) {
            return Ok(None);
        }
        Ok(Some(NarrowedAllowList { before, after, destinations: destinations(reader)? }))
    }

    /// Returns a warning for each kind of integration that the list does not allow, and one that says how to undo
    /// the change.
    pub(super) async fn warnings(self) -> Vec<String> {
        let allowed = self.allowed_hosts().await;
        let mut affected: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for Destination { kind, name, host } in &self.destinations {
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
        let undo = format!("to undo the change, run `revoqctl setting add outbound_allow {}`", self.before);
        warnings.extend((!affected.is_empty()).then_some(undo));
        warnings
    }

    /// Returns whether each host has an allowed address. A host that was not resolved in time is missing.
    async fn allowed_hosts(&self) -> BTreeMap<String, bool> {
        let hosts: BTreeSet<String> = self.destinations.iter().map(|one| one.host.clone()).collect();
        let mut lookups = Vec::new();
        for host in hosts {
            lookups.push(is_allowed(&self.after, host));
        }
        let results =
            stream::iter(lookups).buffer_unordered(RESOLVING_MAX).take_until(sleep(RESOLVE_TIMEOUT));
        results.collect::<Vec<_>>().await.into_iter().flatten().collect()
    }
}

async fn is_allowed(list: &AllowList, host: String) -> Option<(String, bool)> {
    match resolve(list, &host).await {
        Ok(_) => Some((host, true)),
        Err(HttpError::NotAllowed(_)) => Some((host, false)),
        Err(_) => None,
    }
}

pub(super) fn allow_list(reader: &dyn Reader) -> Result<AllowList, ReadError> {
    // A value that cannot be parsed allows nothing, and must not prevent its own replacement.
    Ok(query::control_setting(reader, &OUTBOUND_ALLOW)?.parse().unwrap_or_default())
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
