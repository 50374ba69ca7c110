//! Checks a configuration against the files that it names, without changing them.

use std::net::SocketAddr;

use revoq_replica::Error;
use revoq_replica::peers::ReplicaIdentity;
use revoq_replica::state::data::{DataDirectory, ReplicaMetadata};

use crate::config::{Config, wrong};
use crate::{restore, tls};

/// Finds the errors of a start that need no socket, no store and no other replica.
pub(crate) fn all(config: &Config) -> Result<(), Error> {
    config.check()?;
    ports(config)?;
    if let (Some(_), Some(files)) = (config.web_listen, &config.web_files) {
        files.read()?;
    }
    let data = DataDirectory::inspect(&config.data)?;
    data.set_secrets(config.secret.clone(), config.backup_secrets());
    if data.is_removed() {
        return if config.can_join() { Ok(()) } else { Err(Error::Removed) };
    }
    let Some(stored) = data.member()? else {
        join_token(config, &data)?;
        config.check_new_cluster()?;
        let source = restore::source(config).filter(|_| config.join.is_none());
        return source.map_or(Ok(()), |source| source.check_readable());
    };
    let mut listen = config.listen;
    if listen.port() == 0 {
        listen.set_port(stored.listen.port());
    }
    member(config, &stored, &config.advertised().map_or_else(|| listen.to_string(), str::to_owned))?;
    data.keyring()?;
    tls::server(&ReplicaIdentity::new(data.identity()?), Vec::new()).map(drop)
}

/// Finds two listeners whose addresses conflict.
fn ports(config: &Config) -> Result<(), Error> {
    let mut earlier = vec![("listen", config.listen)];
    let others = [
        ("http_listen", config.http_listen),
        ("web_listen", config.web_listen),
        ("revocation_listen", config.revocation_listen),
    ];
    for (key, address) in others.into_iter().filter_map(|(key, address)| Some((key, address?))) {
        let covers = |all: SocketAddr, one: SocketAddr| {
            all == one
                || (all.ip().is_unspecified() && all.port() == one.port() && (all.is_ipv6() || one.is_ipv4()))
        };
        let conflict = earlier.iter().find(|(_, other)| covers(address, *other) || covers(*other, address));
        if let Some((other, _)) = conflict.filter(|_| address.port() != 0) {
            return wrong(
                key,
                &address.to_string(),
                &format!("the port is also set in {other}; choose another"),
            );
        }
        earlier.push((key, address));
    }
    Ok(())
}

/// Checks that a replica without a cluster has a join token, if it needs one.
pub(crate) fn join_token(config: &Config, data: &DataDirectory) -> Result<(), Error> {
    let remedy = match &config.join {
        Some(join) if join.token.is_empty() => {
            "required with join.endpoints at the first start; create one with `revoqctl cluster join`"
        }
        None if data.is_joining() && !config.can_join() => {
            "required, because this data directory has an unfinished join; to bootstrap a new cluster, use an \
             empty directory"
        }
        _ => return Ok(()),
    };
    wrong("join.token", "", remedy)
}

/// Checks that the configured name and address match the stored ones, by which the cluster knows this
/// replica.
pub(crate) fn member(config: &Config, member: &ReplicaMetadata, address: &str) -> Result<(), Error> {
    for (key, value, stored) in
        [("name", &*config.name, &*member.name), ("advertise", address, &*member.address)]
    {
        if value != stored {
            let remedy = format!(
                "the cluster knows this replica as {stored}; restore that value, or remove the replica and rejoin"
            );
            return wrong(key, value, &remedy);
        }
    }
    Ok(())
}
