//! Merges the broker and replica configuration files with the values that `revoq-local` sets itself.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use revoq_broker::ListenerKind;
use revoq_control::Config;

use crate::layout::{BrokerAddresses, Layout, ReplicaAddresses};

/// Configuration files for node options that [`crate::Options`] does not cover.
#[derive(Clone, Debug, Default)]
pub struct ConfigFiles {
    /// A `revoq-broker` configuration file, applied to every broker.
    pub broker: Option<PathBuf>,
    /// A `revoq-control` configuration file, applied to every replica.
    pub control: Option<PathBuf>,
}

impl ConfigFiles {
    /// Builds a broker's configuration from `addresses`, overridden by the file. Rejects keys that
    /// `revoq-local` sets itself, such as the node's name.
    pub(crate) fn broker(&self, addresses: BrokerAddresses) -> Result<revoq_broker::Config> {
        let mut config = revoq_broker::Config {
            tls_listen: vec![addresses.tls],
            tcp_listen: addresses.tcp.into_iter().collect(),
            http_listen: Some(addresses.http),
            mesh_listen: Some((Ipv4Addr::LOCALHOST, 0).into()),
            tls_names: vec!["localhost".to_owned(), "127.0.0.1".to_owned()],
            ..revoq_broker::Config::default()
        };
        let Some(file) = &self.broker else { return Ok(config) };
        config.read(file)?;
        require_unset("name", config.name.is_empty(), file)?;
        require_unset("control_plane", config.control_plane.is_empty(), file)?;
        require_unset("join_token", config.join_token.is_none(), file)?;
        require_unset("join_secret", config.join_secret.is_none(), file)?;
        require_unset("identity_node", config.identity.is_none(), file)?;
        require_unset("worker_threads", config.worker_threads.is_none(), file)?;
        Ok(config)
    }

    /// Like [`ConfigFiles::broker`], but for replica `n`. The port of `revocation_listen` is incremented for
    /// each replica.
    pub(crate) fn replica(&self, n: usize, addresses: ReplicaAddresses) -> Result<Config> {
        let mut config = Config::new("", "");
        config.listen = addresses.grpc;
        config.http_listen = Some(addresses.http);
        config.web_listen = addresses.console;
        let Some(file) = &self.control else { return Ok(config) };
        config.read(file)?;
        require_unset("name", config.name.is_empty(), file)?;
        require_unset("data", config.data.as_os_str().is_empty(), file)?;
        require_unset("join", config.join.is_none(), file)?;
        require_unset("replicas", config.replicas.is_none(), file)?;
        if let Some(listen) = config.revocation_listen.as_mut().filter(|listen| listen.port() != 0) {
            let port = u16::try_from(usize::from(listen.port()) + n);
            listen.set_port(
                port.context("revocation_listen: each replica takes the next port; use a lower one")?,
            );
        }
        Ok(config)
    }

    /// Rejects files that would give two listeners the same address.
    pub(crate) fn check(&self, layout: &Layout) -> Result<()> {
        let mut taken = BTreeSet::new();
        let mut take = |address: SocketAddr, is_udp: bool| {
            let is_free = address.port() == 0 || taken.insert((address, is_udp));
            ensure!(
                is_free,
                "two listeners would use the address {address}: if several nodes share a configuration \
                 file, use port 0 for ephemeral ports, omit the address, or start only one such node"
            );
            Ok(())
        };
        for (n, addresses) in layout.replicas.iter().enumerate() {
            let config = self.replica(n, *addresses)?;
            ensure!(
                config.advertise.is_none() || layout.replicas.len() == 1,
                "advertise applies to a single replica, but {} replicas are configured: remove it",
                layout.replicas.len()
            );
            let all = [Some(config.listen), config.http_listen, config.web_listen, config.revocation_listen];
            all.into_iter().flatten().try_for_each(|address| take(address, false))?;
        }
        for addresses in &layout.brokers {
            let config = self.broker(*addresses)?;
            for listener in config.all_listeners() {
                take(listener.address, listener.kind == ListenerKind::Quic)?;
            }
            let others = [config.http_listen, config.mesh_listen, config.est_listen];
            others.into_iter().flatten().try_for_each(|address| take(address, false))?;
        }
        Ok(())
    }
}

fn require_unset(key: &str, is_unset: bool, file: &Path) -> Result<()> {
    ensure!(is_unset, "{}: {key}: revoq-local sets this itself; remove the line", file.display());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::Ports;

    fn check(replicas: usize, brokers: usize, control: &str, broker: &str) -> Result<()> {
        let directory = tempfile::tempdir()?;
        let layout = Layout::load_or_draw(directory.path(), Ports::WellKnown, replicas, brokers, false)?;
        let write = |name: &str, text: &str| -> Result<Option<PathBuf>> {
            let path = directory.path().join(name);
            std::fs::write(&path, text)?;
            Ok(Some(path))
        };
        let files =
            ConfigFiles { broker: write("broker.toml", broker)?, control: write("control.toml", control)? };
        files.check(&layout)
    }

    #[test]
    fn files_may_set_only_options_that_all_nodes_can_share() -> Result<()> {
        check(3, 2, "limits.connections = 9", "connections_max = 9\nws_listen = '127.0.0.1:0'")?;
        check(
            1,
            1,
            "listen = '0.0.0.0:9440'\nadvertise = 'host:9440'",
            "tls_listen = '[::]:8883'\nquic_listen = '[::]:8883'\nhttp_listen = 'off'",
        )?;
        for (replicas, brokers, control, broker, expected) in [
            (1, 1, "", "name = 'a'", "broker.toml: name: revoq-local sets this itself"),
            (1, 1, "", "control_plane = 'a:1'", "broker.toml: control_plane: "),
            (1, 1, "", "worker_threads = 2", "broker.toml: worker_threads: "),
            (1, 1, "data = '/d'", "", "control.toml: data: "),
            (3, 1, "revocation_listen = '127.0.0.1:8881'", "", "the address 127.0.0.1:8883"),
            (1, 1, "join.endpoints = 'a:1'", "", "control.toml: join: "),
            (1, 1, "replicas = 'a=h:1'", "", "control.toml: replicas: "),
            (1, 1, "", "listen = 'x'", "unknown key listen"),
            (1, 2, "", "ws_listen = '127.0.0.1:8083'", "the address 127.0.0.1:8083: if several"),
            (1, 2, "", "mesh_listen = '[::]:7490'", "the address [::]:7490: if several"),
            (3, 1, "listen = '127.0.0.1:9440'", "", "the address 127.0.0.1:9440: if several"),
            (3, 1, "advertise = 'host:9440'", "", "advertise applies to a single replica"),
            (1, 1, "http_listen = '127.0.0.1:8883'", "", "the address 127.0.0.1:8883"),
        ] {
            let refused = check(replicas, brokers, control, broker).expect_err(expected).to_string();
            assert!(refused.contains(expected), "{refused}");
        }
        Ok(())
    }
}
