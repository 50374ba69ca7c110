//! Issuers that are hard to recognize: other encodings, unverifiable signatures, new keys and partitions.

use anyhow::{Result, ensure};
use rcgen::RevocationReason::{CaCompromise, KeyCompromise};
use rcgen::{CrlDistributionPoint, CrlIssuingDistributionPoint};
use revoq_tests::external::ExternalAuthority;
use revoq_tests::released::{THIRD, UnpackedRelease};
use revoq_tests::{ClusterAccess, FleetConfig, InProcessTestCluster, LeafCertificate, ProcessFleet};
use serde_json::{Value, json};

use super::tools::{OPENSSL_CONFIG, shell};
use super::{TIMEOUT, connect, ctl, fails, session, trust, write};

/// Creates `ca.pem`, its leaves 1 to 3, and `ca.crl`, which lists the first. `signer.pem` has the CA's name and
/// key, with the string types of `MASK`.
const OPENSSL_CA: &str = r#"
openssl req -x509 -newkey $KEY -nodes -keyout ca.key -subj /CN=$NAME -out ca.pem
printf "[req]\ndistinguished_name=dn\nstring_mask=$MASK\n[dn]\n" > mask.cnf
openssl req -x509 -config mask.cnf -key ca.key -subj /CN=$NAME -out signer.pem
echo extendedKeyUsage=clientAuth > leaf.cnf
for n in 1 2 3; do
  openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout $n.key -subj /CN=$NAME-$n |
    openssl x509 -req -CA signer.pem -CAkey ca.key -set_serial $n -extfile leaf.cnf $SIGN -out $n.pem
done
: > index
openssl ca -config ca.cnf -revoke 1.pem
openssl ca -config ca.cnf -gencrl -out ca.crl
"#;

const ODD_CAS: [(&str, &str); 3] = [
    ("printable", "KEY=rsa:2048 MASK=default"),
    ("pss", "KEY=rsa:2048 SIGN='-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:max'"),
    ("brainpool", "KEY='ec -pkeyopt ec_paramgen_curve:brainpoolP256r1'"),
];

async fn create_ca(lab: &ClusterAccess, name: &str, options: &str) -> Result<()> {
    write(lab, "ca.cnf", OPENSSL_CONFIG)?;
    shell(lab, &format!("NAME={name} MASK=utf8only; {options}{OPENSSL_CA}")).await.map(drop)
}

fn read_leaf(lab: &ClusterAccess, number: usize) -> Result<LeafCertificate> {
    let read = |kind: &str| std::fs::read_to_string(lab.directory().join(format!("{number}.{kind}")));
    LeafCertificate::from_pem(&read("pem")?, &read("key")?)
}

async fn import(lab: &ClusterAccess, source: &str, issuer: &ExternalAuthority, crl: &[u8]) -> Result<Value> {
    write(lab, "ca.crl", crl)?;
    write(lab, "issuer.pem", issuer.pem())?;
    ctl(lab, &format!("crl import {source} ca.crl --issuer issuer.pem --wait")).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_serials_and_authorities_cut_leaves_that_do_not_match_exactly() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    for (name, options) in ODD_CAS {
        create_ca(&lab, name, options).await?;
        ctl(&lab, &format!("authority trust {name} --certificate ca.pem --registration on-first-use"))
            .await?;
        let revoke = format!("authority revoke {name} --yes");
        let denials = [
            &format!("crl import {name} ca.crl"),
            "certificate revoke --issuer ca.pem --serial 0x2 --yes",
            &revoke,
        ];
        for (number, denial) in (1..).zip(denials) {
            let leaf = read_leaf(&lab, number)?;
            ensure!(connect(&lab, &leaf).await?.is_none(), "doubt does not admit on first use");
            lab.register(name, &leaf.chain[0]).await?;
            let client = session(&lab, &leaf).await?;
            if (name, number) == ("brainpool", 1) {
                fails(&lab, denial, "(brainpoolP256r1) is not supported").await?;
                continue;
            }
            ctl(&lab, &format!("{denial} --wait")).await?;
            ensure!(connect(&lab, &leaf).await?.is_none(), "{name}: {denial}");
            client.ended().await?;
        }
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_list_of_a_new_key_applies_once_both_keys_share_an_anchor() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let root = ExternalAuthority::root("Root")?;
    let old = root.intermediate("Plant")?;
    let new = root.intermediate("Plant")?;
    trust(&lab, "old", &old.pem()).await?;
    let first = session(&lab, &old.leaf("a", 1)?).await?;
    let second = session(&lab, &old.leaf("b", 2)?).await?;
    let done = import(&lab, "plant", &new, &new.crl(1, [(1, KeyCompromise)])?).await?;
    ensure!(done["revoked"] == 0 && done["warnings"].to_string().contains("CN=a (serial"), "{done}");
    ensure!(ctl(&lab, "crl status plant").await?["problems"] == json!(["partial"]));

    trust(&lab, "root", &root.pem()).await?;
    first.ended().await?;
    let done = import(&lab, "plant", &new, &new.crl(2, [(2, KeyCompromise)])?).await?;
    ensure!(done["revoked"] == 1 && done["warnings"].is_null(), "{done}");
    second.ended().await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_root_lists_intermediates_that_only_sources_name() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let root = ExternalAuthority::root("Root")?;
    let line = |serial: u64| {
        root.intermediate_with(&format!("Line {serial}"), |params| params.serial_number = Some(serial.into()))
    };
    let early = line(1)?;
    let late = line(2)?;
    import(&lab, "early", &early, &early.crl(1, [])?).await?;
    let listing = root.crl(1, [(1, CaCompromise), (2, CaCompromise)])?;
    for (ca, source, signer, crl) in
        [(&early, "root", &root, listing), (&late, "late", &late, late.crl(1, [])?)]
    {
        let leaf = ca.leaf("pump", 7)?;
        lab.register("pump", &leaf.chain[0]).await?;
        let client = session(&lab, &leaf).await?;
        let done = import(&lab, source, signer, &crl).await?;
        ensure!(
            done["issuers"] == 1 || done["warnings"].to_string().contains("default/root lists"),
            "{done}"
        );
        ensure!(connect(&lab, &leaf).await?.is_none());
        client.ended().await?;
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_source_is_partial_until_every_partition_is_followed() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let root = ExternalAuthority::root("Plant")?;
    let point = |name: &str| CrlDistributionPoint { uris: vec![format!("urn:partition:{name}")] };
    for name in ["north", "south"] {
        let leaf = root.leaf_with(name, |params| params.crl_distribution_points = vec![point(name)])?;
        lab.register(name, &leaf.chain[0]).await?;
    }
    for (name, is_partial) in [("north", true), ("south", false)] {
        let scope = Some(CrlIssuingDistributionPoint { distribution_point: point(name), scope: None });
        let done = import(
            &lab,
            name,
            &root,
            &root.crl_with(1, [], |params| params.issuing_distribution_point = scope)?,
        )
        .await?;
        ensure!(done["warnings"].to_string().contains("urn:partition:south") == is_partial, "{done}");
        let status = lab.revoqctl(&["crl", "status"]).await?;
        let signs = [
            status.out.contains("partial"),
            !status.out.contains("current"),
            status.err.contains("partition"),
        ];
        ensure!(signs == [is_partial; 3], "{status:?}");
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missed_denial_is_applied_after_an_upgrade_with_releases() -> Result<()> {
    let old = UnpackedRelease::find(THIRD)?;
    let binaries = old.binaries(0..1, 0..1);
    let fleet = ProcessFleet::start(FleetConfig { binaries, ..FleetConfig::sized(1, 1) }).await?;
    let mut listed = Vec::new();
    for (n, (name, options)) in ODD_CAS.into_iter().take(2).enumerate() {
        create_ca(&fleet, name, options).await?;
        ctl(&fleet, &format!("authority trust {name} --certificate ca.pem")).await?;
        listed.push(read_leaf(&fleet, 1)?);
        fleet.register(name, &listed[n].chain[0]).await?;
        ctl(&fleet, &format!("crl import {name} ca.crl")).await?;
    }

    fleet.upgrade_all().await?;
    let valid = read_leaf(&fleet, 2)?;
    fleet.register("valid", &valid.chain[0]).await?;
    session(&fleet, &valid).await?;
    for leaf in &listed {
        let is_rejected = async || Ok(connect(&fleet, leaf).await?.is_none().then_some(()));
        revoq_tests::until("the stored entry is applied", TIMEOUT, &is_rejected).await?;
    }
    ctl(&fleet, "crl import pss ca.crl --wait").await.map(drop)
}
