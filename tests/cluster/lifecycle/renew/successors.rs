//! A denial reaches renewed certificates: across authorities, after a restore, and after an upgrade.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rcgen::RevocationReason::{CaCompromise, CertificateHold, KeyCompromise, Superseded};
use revoq_proto::v1;
use revoq_tests::access::change_state;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::fleet::SECRET;
use revoq_tests::released::{THIRD, UnpackedRelease};
use revoq_tests::{FleetConfig, InProcessTestCluster, ProcessFleet};

use super::*;
use crate::lifecycle::crls::write;
use crate::released::HOLD;
use crate::revoqctl::{fails, json, revision_of, revisions_of, run};

async fn session(cluster: &ClusterAccess, leaf: &LeafCertificate) -> Result<MqttTestClient> {
    until("the certificate is accepted", TIMEOUT, || connect(cluster, leaf)).await
}

async fn renew(cluster: &ClusterAccess, old: &LeafCertificate) -> Result<LeafCertificate> {
    let (key, csr) = new_csr()?;
    LeafCertificate::from_pem(&mqtt::request(&mut session(cluster, old).await?, &csr).await?, &key)
}

/// Checks that a command cuts a certificate's session and keeps it from connecting.
async fn cuts(cluster: &ClusterAccess, leaf: &LeafCertificate, command: &str) -> Result<()> {
    let client = session(cluster, leaf).await?;
    ctl(cluster, &format!("{command} --wait")).await?;
    ensure!(connect(cluster, leaf).await?.is_none(), "accepted after {command}");
    client.ended().await.map(drop)
}

/// A trusted root, its intermediate with the serial number 7, and a device with the serial number 1.
pub(crate) struct Manufacturer {
    pub(crate) root: ExternalAuthority,
    line: ExternalAuthority,
    birth: LeafCertificate,
    successor: LeafCertificate,
}

impl Manufacturer {
    /// The device has obtained its successor, but not used it.
    async fn new(cluster: &ClusterAccess, name: &str) -> Result<Manufacturer> {
        let root = ExternalAuthority::root(name)?;
        let line =
            root.intermediate_with(&format!("{name}-line"), |params| params.serial_number = Some(7.into()))?;
        let mut birth = line.leaf(name, 1)?;
        birth.chain.push(line.chain[0].clone());
        write(cluster, "maker.pem", root.pem())?;
        ctl(cluster, &format!("authority trust {name} --certificate maker.pem --registration on-first-use"))
            .await?;
        let successor = renew(cluster, &birth).await?;
        Ok(Manufacturer { root, line, birth, successor })
    }

    pub(crate) async fn exchanged(cluster: &ClusterAccess, name: &str) -> Result<Manufacturer> {
        let maker = Manufacturer::new(cluster, name).await?;
        session(cluster, &maker.successor).await?;
        wait_until_superseded(cluster, &maker.birth).await.map(|()| maker)
    }

    async fn delete_birth(&self, cluster: &ClusterAccess) -> Result<()> {
        ctl(cluster, &format!("certificate delete {} --yes --wait", fingerprint(&self.birth))).await.map(drop)
    }
}

async fn start() -> Result<InProcessTestCluster> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    ctl(&lab, "renewal enable --accept-external").await?;
    Ok(lab)
}

/// The credentials and live sessions that a dry run counts.
async fn counts(cluster: &ClusterAccess, command: &str) -> Result<(u64, u64)> {
    let done = json(cluster, &format!("{command} --dry-run")).await?;
    let nodes = done["sessions"].as_array().cloned().unwrap_or_default();
    Ok((
        done["credentials"].as_u64().context("a count")?,
        nodes.iter().filter_map(|node| node["sessions"].as_u64()).sum(),
    ))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denying_a_manufacturer_cuts_the_successors_of_its_certificates() -> Result<()> {
    let lab = start().await?;
    let (maker, other) =
        (Manufacturer::exchanged(&lab, "maker").await?, Manufacturer::new(&lab, "other").await?);
    let mut unrelated = session(&lab, &other.successor).await?;
    for (noun, selector) in [("authority", "maker"), ("certificate", "--authority maker --issued-before now")]
    {
        cuts(&lab, &maker.successor, &format!("{noun} suspend {selector} --yes")).await?;
        let why = lab.revoqctl(&["certificate", "explain", &fingerprint(&maker.successor)]).await?;
        expect_text(&why.out, "predecessor")?;
        ctl(&lab, &format!("{noun} reactivate {selector} --yes --wait")).await?;
    }
    let (_live, revoke) =
        (session(&lab, &maker.successor).await?, "authority revoke maker --reason ca-compromise");
    assert_eq!(counts(&lab, revoke).await?, (2, 1));
    assert_eq!(counts(&lab, "authority revoke maker --reason superseded").await?, (1, 0));
    cuts(&lab, &maker.successor, &format!("{revoke} --yes")).await?;
    unrelated.ping().await?;

    write(&lab, "published.crl", ctl(&lab, "authority crl factory").await?)?;
    let mut openssl = std::process::Command::new("openssl");
    openssl.args(["crl", "-noout", "-text", "-in"]).arg(lab.directory().join("published.crl"));
    let published = String::from_utf8(openssl.output()?.stdout)?;
    ensure!(
        published.matches("Serial Number").count() == 1 && published.contains("CA Compromise"),
        "{published}"
    );
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crl_reaches_the_successor_of_a_deleted_certificate() -> Result<()> {
    let lab = start().await?;
    let maker = Manufacturer::exchanged(&lab, "leaf").await?;
    maker.delete_birth(&lab).await?;
    write(&lab, "list.crl", maker.line.crl(1, [(1, KeyCompromise)])?)?;
    cuts(&lab, &maker.successor, "crl import leaf list.crl").await?;

    let maker = Manufacturer::exchanged(&lab, "issuer").await?;
    maker.delete_birth(&lab).await?;
    write(&lab, "list.crl", maker.root.crl(1, [(7, CertificateHold)])?)?;
    cuts(&lab, &maker.successor, "crl import issuer list.crl").await?;
    for (number, entry) in [(2, None), (3, Some((7, Superseded)))] {
        write(&lab, "list.crl", maker.root.crl(number, entry)?)?;
        ctl(&lab, "crl import issuer list.crl --wait").await?;
    }
    write(&lab, "list.crl", maker.root.crl(4, [(7, CaCompromise)])?)?;
    let preview = lab.revoqctl(&["crl", "import", "issuer", "list.crl", "--dry-run"]).await?;
    expect_text(&preview.err, "renewed certificates from other authorities (1)")?;
    cuts(&lab, &maker.successor, "crl import issuer list.crl").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_denial_of_a_held_certificate_frees_its_successor() -> Result<()> {
    let lab = start().await?;
    let maker = Manufacturer::new(&lab, "maker").await?;
    let (birth, import) = (fingerprint(&maker.birth), "crl import maker list.crl --wait");
    let stays_denied = async |command: &str| {
        ctl(&lab, command).await?;
        ensure!(connect(&lab, &maker.successor).await?.is_none(), "accepted after {command}");
        Ok(())
    };
    stays_denied(&format!("certificate suspend {birth} --wait")).await?;
    stays_denied(&format!("certificate revoke {birth} --reason superseded --wait")).await?;
    ctl(&lab, &format!("certificate reactivate {birth} --wait")).await?;
    session(&lab, &maker.successor).await?;
    write(&lab, "list.crl", maker.line.crl(1, [(1, CertificateHold)])?)?;
    stays_denied(import).await?;
    stays_denied(&format!("certificate delete {birth} --yes --wait")).await?;
    write(&lab, "list.crl", maker.line.crl(2, [(1, Superseded)])?)?;
    stays_denied(import).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

fn single_node() -> FleetConfig {
    let replica_environment = vec![("REVOQ_CONTROL_SECRET", SECRET)];
    FleetConfig { replica_environment, settings: Vec::new(), ..FleetConfig::sized(1, 1) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_renewed_after_the_backup_can_be_denied_and_renewed() -> Result<()> {
    let settings = vec![("stale_grace", "1h")];
    let fleet = ProcessFleet::start(FleetConfig { settings, ..single_node() }).await?;
    ctl(&fleet, "renewal enable").await?;
    let mut leaves = Vec::new();
    for name in ["revoke", "suspend", "delete", "honest", "offline"] {
        leaves.push(fleet.issue(name).await?.leaf);
    }
    ctl(&fleet, "cluster backup state.backup").await?;
    write(&fleet, "saved.json", ctl(&fleet, "audit list --all --output json").await?)?;
    for leaf in &mut leaves {
        *leaf = renew(&fleet, leaf).await?;
    }
    leaves.push(fleet.issue("unknown").await?.leaf);
    let context =
        crate::revocation::restore::restore(&fleet, revoq_tests::process::binary("revoq-control")?).await?;
    ctl(&fleet, &format!("{context} audit replay saved.json --finish")).await?;
    ctl(&fleet, crate::backup::NO_UNKNOWN_BROKERS).await?;
    fleet.wait_ready().await?;

    for (verb, leaf) in ["revoke", "suspend", "delete"].into_iter().zip(&leaves) {
        cuts(&fleet, leaf, &format!("device {verb} {verb} --yes")).await?;
    }
    ctl(&fleet, "device delete offline --yes --wait").await?;
    session(&fleet, &fleet.issue("offline").await?.leaf).await?;
    ensure!(connect(&fleet, &leaves[4]).await?.is_none(), "the certificate outlived its device");
    cuts(&fleet, &renew(&fleet, &leaves[3]).await?, "certificate revoke --issued-before now --yes").await?;
    ensure!(connect(&fleet, &leaves[5]).await?.is_none(), "--issued-before missed a lost certificate");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgrade_cuts_only_the_successors_of_compromised_manufacturers_with_releases() -> Result<()> {
    let released = UnpackedRelease::find(THIRD)?;
    let binaries = released.binaries(0..1, 0..1);
    let fleet = ProcessFleet::start(FleetConfig { binaries, ..single_node() }).await?;
    ctl(&fleet, "renewal enable --accept-external").await?;
    let stolen = Manufacturer::exchanged(&fleet, "stolen").await?;
    let retired = Manufacturer::exchanged(&fleet, "retired").await?;
    let listed = Manufacturer::exchanged(&fleet, "listed").await?;
    write(&fleet, "line.pem", listed.line.pem())?;
    write(&fleet, "leaf.crl", listed.line.crl(1, [(1, KeyCompromise)])?)?;
    listed.delete_birth(&fleet).await?;
    ctl(&fleet, "crl import listed leaf.crl --issuer line.pem --wait").await?;
    ctl(&fleet, "authority revoke retired --yes --wait").await?;

    fleet.upgrade_replica(0).await?;
    let revoke = "authority revoke stolen --reason ca-compromise --yes --wait";
    fails(&fleet, revoke, "not every node is upgraded").await?;
    write(&fleet, "list.crl", stolen.root.crl(1, [(7, CertificateHold)])?)?;
    fails(&fleet, "crl import listed leaf.crl --wait", "not every node is upgraded").await?;
    for _ in 0..2 {
        fails(&fleet, "crl import stolen list.crl --wait", "not every node is upgraded").await?;
    }
    fleet.upgrade_broker(0).await?;
    let is_reported =
        async || Ok(fleet.status(0).await?.warnings.concat().contains("default/retired (1)").then_some(()));
    until("the retired authority is reported", TIMEOUT, &is_reported).await?;
    fleet.fence(0, fleet.status(0).await?.revision).await?;
    session(&fleet, &retired.successor).await?;
    let retirement = revision_of(&fleet, "revoke", "authority default/retired").await?;
    fails(&fleet, &format!("cluster fence {retirement}"), "default/retired (1)").await?;
    ctl(
        &fleet,
        &format!("cluster fence {}", revision_of(&fleet, "revoke", "authority default/stolen").await?),
    )
    .await?;
    ctl(&fleet, "authority delete retired --yes").await?;
    let repeated = run(&fleet, "authority delete retired --yes").await?;
    ensure!(repeated.code == 3 && !repeated.err.contains("cluster fence"), "{repeated:?}");
    ensure!(
        connect(&fleet, &stolen.successor).await?.is_none()
            && connect(&fleet, &listed.successor).await?.is_none()
    );
    cuts(&fleet, &retired.successor, "authority revoke retired --yes").await?;
    ensure!(is_reported().await?.is_none());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denial_has_no_fence_until_every_node_has_the_migration_with_releases() -> Result<()> {
    let binaries = UnpackedRelease::find(THIRD)?.binaries(0..1, 0..1);
    let mut config = FleetConfig { binaries, settings: vec![("stale_grace", "1h")], ..single_node() };
    config.replica_environment.push(HOLD);
    let fleet = ProcessFleet::start(config).await?;
    ctl(&fleet, "renewal enable --accept-external").await?;
    let stolen = Manufacturer::exchanged(&fleet, "stolen").await?;
    fleet.upgrade_replica(0).await?;
    fleet.upgrade_broker(0).await?;
    ctl(&fleet, "renewal disable").await?;
    fails(&fleet, "certificate suspend --authority stolen --issued-before now --yes", "by time of issue")
        .await?;
    fails(&fleet, "authority revoke stolen --reason ca-compromise --yes", "is committed, but").await?;
    let fence = format!("cluster fence {}", revision_of(&fleet, "revoke", "authority default/stolen").await?);
    let live = session(&fleet, &stolen.successor).await?;
    fails(&fleet, &fence, "obtained by renewal").await?;
    fails(&fleet, "authority revoke stolen --reason ca-compromise --yes", "is committed, but").await?;
    let repeat = revisions_of(&fleet, "revoke", "default/stolen").await?.pop_last().context("an entry")?;
    fails(&fleet, &format!("cluster fence {repeat}"), "obtained by renewal").await?;

    // The node thereby confirms the denial's own revision.
    fleet.set("anonymous", "refuse").await?;
    fleet.broker_process(0).pause().await?;
    ctl(&fleet, "cluster finalize-upgrade --yes").await?;
    let blocked = run(&fleet, &format!("{fence} --wait-timeout 2s")).await?;
    ensure!(blocked.code == 7, "the paused node still serves the successor: {blocked:?}");
    fleet.broker_process(0).resume().await?;
    ctl(&fleet, &fence).await?;
    ensure!(connect(&fleet, &stolen.successor).await?.is_none(), "the successor is accepted");
    live.ended().await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denial_that_is_repeated_during_the_migration_waits_for_it_with_releases() -> Result<()> {
    let binaries = UnpackedRelease::find(THIRD)?.binaries(0..1, 0..1);
    let mut config = FleetConfig { binaries, ..single_node() };
    config.replica_environment.push(HOLD);
    let fleet = ProcessFleet::start(config).await?;
    ctl(&fleet, "renewal enable --accept-external").await?;
    let stolen = Manufacturer::exchanged(&fleet, "stolen").await?;
    // The migration reads their audit entries first, in several commands.
    let devices = v1::devices_client::DevicesClient::new(fleet.channel(0)?);
    let create = async |number| {
        let (tenant, name) = ("default".to_owned(), format!("filler-{number}"));
        devices.clone().create(v1::CreateDeviceRequest { tenant, name, ..Default::default() }).await.map(drop)
    };
    stream::iter(0..3_000).map(create).buffer_unordered(64).try_collect::<()>().await?;
    fleet.upgrade_replica(0).await?;
    fleet.upgrade_broker(0).await?;
    fails(&fleet, "authority revoke stolen --reason ca-compromise --yes", "is committed, but").await?;
    let live = session(&fleet, &stolen.successor).await?;

    let repeat = async {
        let authority = v1::AuthorityName { tenant: "default".to_owned(), name: "stolen".to_owned() };
        let selector = v1::selector::Selector::Authority(authority);
        // Without a pause, one of the repeats arrives while the migration is running.
        let revision = loop {
            let result =
                change_state(fleet.channel(0)?, v1::Transition::Revoke, selector.clone(), false).await;
            let refusal = result.err().context("the authority is revoked twice")?;
            match refusal.metadata().get("revoq-revision") {
                Some(revision) => break revision.to_str()?.parse()?,
                None => ensure!(refusal.message().contains("is committed, but"), "{refusal}"),
            }
        };
        fleet.fence(0, revision).await?;
        ensure!(connect(&fleet, &stolen.successor).await?.is_none(), "the successor is accepted");
        Ok(())
    };
    tokio::try_join!(ctl(&fleet, "cluster finalize-upgrade --yes"), repeat)?;
    live.ended().await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_templates_apply_to_the_successor_of_a_deleted_certificate() -> Result<()> {
    let fleet =
        ProcessFleet::start(FleetConfig { settings: vec![("stale_grace", "1h")], ..single_node() }).await?;
    ctl(&fleet, "renewal enable --accept-external").await?;
    ctl(&fleet, "cluster backup state.backup").await?;
    let context =
        crate::revocation::restore::restore(&fleet, revoq_tests::process::binary("revoq-control")?).await?;
    ctl(&fleet, &format!("{context} audit replay --finish")).await?;
    ctl(&fleet, crate::backup::NO_UNKNOWN_BROKERS).await?;
    fleet.wait_ready().await?;
    let maker = Manufacturer::exchanged(&fleet, "maker").await?;
    maker.delete_birth(&fleet).await?;
    write(&fleet, "line.pem", maker.line.pem())?;
    ctl(&fleet, "authority trust line --certificate line.pem --registration on-first-use --label unit=${cn}")
        .await?;
    ctl(&fleet, "authority confirm-issuers maker").await?;
    let denial = "certificate revoke --label unit=maker --yes";
    fails(&fleet, denial, "denial: default/maker").await?;
    ctl(&fleet, "device label maker unit=maker").await?;
    cuts(&fleet, &maker.successor, denial).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_exchange_needs_approval_even_if_the_policy_is_lost_too() -> Result<()> {
    let fleet =
        ProcessFleet::start(FleetConfig { settings: vec![("stale_grace", "1h")], ..single_node() }).await?;
    for command in [
        "certificate issue other --out other",
        "cluster backup state.backup",
        "renewal enable --accept-external",
    ] {
        ctl(&fleet, command).await?;
    }
    let latest = renew(&fleet, &Manufacturer::exchanged(&fleet, "maker").await?.successor).await?;
    let context =
        crate::revocation::restore::restore(&fleet, revoq_tests::process::binary("revoq-control")?).await?;
    ctl(&fleet, &format!("{context} audit replay --finish")).await?;
    ctl(&fleet, crate::backup::NO_UNKNOWN_BROKERS).await?;
    fleet.wait_ready().await?;
    let selector = fingerprint(&latest);
    let recorded = until("the certificate is recorded", TIMEOUT, || async {
        connect(&fleet, &latest).await?;
        Ok(Some(run(&fleet, &format!("certificate show {selector}")).await?).filter(|shown| shown.code == 0))
    });
    ensure!(recorded.await?.out.contains("suspended"), "the certificate needs no approval");
    ctl(&fleet, &format!("certificate reactivate {selector}")).await?;
    session(&fleet, &latest).await.map(drop)
}
