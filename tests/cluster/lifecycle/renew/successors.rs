//! A denial reaches renewed certificates: across authorities, after a restore, and after an upgrade.

use rcgen::RevocationReason::{CaCompromise, CertificateHold, KeyCompromise, Superseded};
use revoq_tests::external::ExternalAuthority;
use revoq_tests::released::{THIRD, UnpackedRelease};
use revoq_tests::{FleetConfig, InProcessTestCluster, ProcessFleet};

use super::*;
use crate::lifecycle::crls::write;
use crate::revoqctl::{json, revision_of, run};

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
struct Manufacturer {
    root: ExternalAuthority,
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

    async fn exchanged(cluster: &ClusterAccess, name: &str) -> Result<Manufacturer> {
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
    let maker = Manufacturer::exchanged(&lab, "maker").await?;
    let other = Manufacturer::new(&lab, "other").await?;
    let mut unrelated = session(&lab, &other.successor).await?;
    for (noun, selector) in [("authority", "maker"), ("certificate", "--authority maker --issued-before now")]
    {
        cuts(&lab, &maker.successor, &format!("{noun} suspend {selector} --yes")).await?;
        let why = lab.revoqctl(&["certificate", "explain", &fingerprint(&maker.successor)]).await?;
        expect_text(&why.out, "predecessor")?;
        ctl(&lab, &format!("{noun} reactivate {selector} --yes --wait")).await?;
    }
    let _live = session(&lab, &maker.successor).await?;
    let revoke = "authority revoke maker --reason ca-compromise";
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
    let birth = fingerprint(&maker.birth);
    let import = "crl import maker list.crl --wait";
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
    FleetConfig { settings: Vec::new(), ..FleetConfig::sized(1, 1) }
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
    ctl(&fleet, "authority revoke stolen --reason ca-compromise --yes --wait").await?;

    fleet.upgrade_all().await?;
    let is_reported =
        async || Ok(fleet.status(0).await?.warnings.concat().contains("default/retired (1)").then_some(()));
    until("the retired authority is reported", TIMEOUT, &is_reported).await?;
    fleet.fence(0, fleet.status(0).await?.revision).await?;
    session(&fleet, &retired.successor).await?;
    ctl(
        &fleet,
        &format!("cluster fence {}", revision_of(&fleet, "revoke", "authority default/stolen").await?),
    )
    .await?;
    ctl(&fleet, "authority delete retired --yes").await?;
    ensure!(
        connect(&fleet, &stolen.successor).await?.is_none()
            && connect(&fleet, &listed.successor).await?.is_none()
    );
    cuts(&fleet, &retired.successor, "authority revoke retired --yes").await?;
    ensure!(is_reported().await?.is_none());
    Ok(())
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
