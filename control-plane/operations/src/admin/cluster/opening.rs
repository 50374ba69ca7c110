//! The consequences of opening a restored cluster, for the operator to review.

use std::collections::BTreeSet;

use revoq_replica::Error;
use revoq_replica::state::DRILL;
use revoq_rows::Reader;
use revoq_state::recovery::{epoch, restore_options};
use revoq_state::{origin, query};

const USES: &str = "the open cluster uses";

/// Lists the outside systems that the open cluster uses or leaves alone, and the denials that the restore dropped.
pub(super) fn opening_warnings(state: &dyn Reader) -> Result<Vec<String>, Error> {
    let is_drill = restore_options::is_drill(state)?;
    let delivery = if is_drill { "the drill does not contact" } else { USES };
    let bridges = query::bridges(state, None)?.into_iter().map(|bridge| bridge.config.address.to_string());
    let webhooks = query::webhooks(state, None)?.into_iter().map(|webhook| webhook.url);
    let crls = query::crls::sources(state, None)?
        .into_iter()
        .flat_map(|source| [source.config.url, source.config.delta_url]);
    let keys = query::jwt::all_issuers(state)?.into_iter().filter_map(|issuer| issuer.config.jwks_url);
    let provider = query::sso_provider(state)?.map(|provider| provider.issuer);

    let mut warnings = Vec::from_iter(is_drill.then(|| DRILL.to_owned()));
    warnings.extend(servers(delivery, "these bridge peers", bridges));
    warnings.extend(servers(delivery, "these webhook receivers", webhooks));
    warnings.extend(servers(USES, "these CRL servers", crls.flatten()));
    warnings.extend(servers(USES, "these JWKS servers", keys));
    warnings.extend(servers(USES, "this identity provider", provider));
    if let Some(epoch) = epoch::current(state)? {
        let dropped = restore_options::dropped_denials(state, epoch.first)?.unwrap_or_default();
        warnings.extend(dropped.iter().map(|denial| format!("the restore drops {denial}")));
    }
    Ok(warnings)
}

/// Names each server once. Paths and queries are left out, because they may contain tokens.
fn servers(verb: &str, kind: &str, urls: impl IntoIterator<Item = String>) -> Option<String> {
    let server = |url: String| origin::of(url.split(['?', '#']).next().unwrap_or_default()).to_owned();
    let servers: BTreeSet<String> = urls.into_iter().map(server).collect();
    (!servers.is_empty()).then(|| format!("{verb} {kind}: {}", Vec::from_iter(servers).join(", ")))
}
