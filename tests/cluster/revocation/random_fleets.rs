//! After each fence, exactly the certificates that some command has described are rejected.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use rand::rngs::ChaCha8Rng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rcgen::RevocationReason;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::{InProcessTestCluster, until};

use super::*;

/// Each root has one intermediate, at the next index.
const AUTHORITIES: usize = 4;
const DEVICES: usize = 10;
const CHIPS: usize = 4;

/// A certificate. Its serial number is its index plus one.
struct Member {
    leaf: LeafCertificate,
    authority: usize,
    /// `None` for a chip that has never connected.
    device: Option<usize>,
    key: usize,
}

struct Fleet<'a> {
    lab: &'a ClusterAccess,
    tenant: String,
    authorities: Vec<ExternalAuthority>,
    members: Vec<Member>,
}

impl Fleet<'_> {
    async fn create<'a>(
        lab: &'a ClusterAccess,
        tenant: String,
        random: &mut ChaCha8Rng,
    ) -> Result<Fleet<'a>> {
        lab.create_open_tenant(&tenant).await?;
        let mut fleet = Fleet { lab, tenant, authorities: Vec::new(), members: Vec::new() };
        for n in 0..AUTHORITIES {
            let name = format!("{}-{n}", fleet.tenant);
            let ca = if n % 2 == 0 {
                ExternalAuthority::root(&name)?
            } else {
                fleet.authorities[n - 1].intermediate(&name)?
            };
            trust(
                lab,
                &format!("ca{n}"),
                &ca,
                &format!(" --registration on-first-use --tenant {}", fleet.tenant),
            )
            .await?;
            fleet.authorities.push(ca);
        }
        for device in (0..DEVICES).map(Some).chain([None; CHIPS]) {
            if let Some(device) = device {
                fleet.succeed(&format!("device create d{device} --label site={}", device % 4)).await?;
            }
            for nth in 0..device.map_or(1, |_| random.random_range(1..=3)) {
                let shares_key = nth > 0 && random.random_bool(0.7);
                fleet.add(random.random_range(0..AUTHORITIES), device, shares_key).await?;
            }
        }
        Ok(fleet)
    }

    async fn add(&mut self, authority: usize, device: Option<usize>, shares_key: bool) -> Result<()> {
        let index = self.members.len();
        let name = format!("c{index}");
        let issuer = &self.authorities[authority];
        let (leaf, key) = match self.members.last().filter(|_| shares_key) {
            Some(other) => (issuer.leaf_for(&other.leaf, &name, index as u64 + 1)?, other.key),
            None => (issuer.leaf(&name, index as u64 + 1)?, index),
        };
        write(self.lab, &name, &[&leaf.chain[0]])?;
        if let Some(device) = device {
            self.succeed(&format!("certificate register d{device} {name}.pem")).await?;
        }
        self.members.push(Member { leaf, authority, device, key });
        Ok(())
    }

    async fn succeed(&self, line: &str) -> Result<ProcessOutput> {
        succeed(self.lab, &format!("{line} --tenant {}", self.tenant)).await
    }

    fn matching(&self, is_match: impl Fn(&Member) -> bool) -> BTreeSet<usize> {
        (0..self.members.len()).filter(|&index| is_match(&self.members[index])).collect()
    }

    /// Returns a command, and the certificates that it describes.
    fn command(&self, random: &mut ChaCha8Rng, step: u64) -> Result<(String, BTreeSet<usize>)> {
        let index = random.random_range(0..self.members.len());
        let Member { authority, device, .. } = self.members[index];
        let reason =
            *[None, Some("unspecified"), Some("superseded"), Some("key-compromise"), Some("key-compromise")]
                .choose(random)
                .context("a reason")?;
        let verb = reason.map_or("suspend".to_owned(), |reason| format!("revoke --reason {reason}"));
        let is_compromise = reason == Some("key-compromise");
        let below = self.matching(|one| {
            one.authority == authority || (authority % 2 == 0 && one.authority == authority + 1)
        });
        let one = BTreeSet::from([index]);
        let of_device = self.matching(|one| one.device == device);
        let (line, mut described) = match (random.random_range(0..12), device) {
            (0, _) if !is_compromise => (format!("authority {verb} ca{authority}"), below),
            (1, _) => (format!("certificate {verb} --authority ca{authority} --issued-before now"), below),
            (2, Some(device)) => (
                format!("certificate {verb} --label site={}", device % 4),
                self.matching(|one| one.device.is_some_and(|other| other % 4 == device % 4)),
            ),
            (3, Some(device)) => (format!("device {verb} d{device}"), of_device),
            (4, Some(device)) => (format!("certificate {verb} --device d{device}"), of_device),
            (5..=7, Some(_)) => (format!("certificate {verb} c{index}.pem"), one),
            (8..=9, _) if reason.is_some() => {
                (format!("certificate {verb} --issuer ca{authority}.pem --serial {:#x}", index + 1), one)
            }
            _ => {
                let reason = if is_compromise {
                    RevocationReason::KeyCompromise
                } else {
                    RevocationReason::Superseded
                };
                let crl = self.authorities[authority].crl(step + 1, [(index as u64 + 1, reason)])?;
                std::fs::write(self.lab.directory().join("list.crl"), crl)?;
                (format!("crl import list{step} list.crl"), one)
            }
        };
        if is_compromise {
            let keys: BTreeSet<_> = described.iter().map(|&index| self.members[index].key).collect();
            described = self.matching(|one| keys.contains(&one.key));
        }
        Ok((line, described))
    }

    /// A chip that may connect is left alone, because that would register it.
    async fn check(&self, denied: &BTreeSet<usize>) -> Result<()> {
        for (index, member) in self.members.iter().enumerate() {
            let is_denied = denied.contains(&index);
            if is_denied || member.device.is_some() {
                let client = self.lab.connect_leaf(index % 2, &member.leaf, &format!("c{index}")).await?;
                ensure!(client.is_none() == is_denied, "c{index} should be denied: {is_denied}");
            }
        }
        Ok(())
    }
}

async fn run_seed(lab: &ClusterAccess, seed: u64) -> Result<()> {
    let random = &mut ChaCha8Rng::seed_from_u64(seed);
    let fleet = Fleet::create(lab, format!("seed{seed}"), random).await?;
    let mut denied = BTreeSet::new();
    let mut history = Vec::new();
    for step in 0..8 {
        let (line, described) = fleet.command(random, step)?;
        let done = run(lab, &format!("{line} --tenant {} -o json", fleet.tenant)).await?;
        let is_new = !described.is_subset(&denied);
        history.push(line.clone());
        ensure!(done.code == 0 || (done.code == 4 && !is_new), "{history:#?}: {done:?}");
        let after = &denied | &described;
        fleet.check(&after).await.with_context(|| format!("{history:#?}"))?;
        if is_new && line.contains("suspend") && random.random_bool(0.5) {
            let revision = &serde_json::from_str::<serde_json::Value>(&done.out)?["revision"];
            history.push(format!("certificate reactivate --undo {revision} --wait"));
            fleet.succeed(&history[history.len() - 1]).await?;
            fleet.check(&denied).await.with_context(|| format!("{history:#?}"))?;
        } else {
            denied = after;
        }
    }
    for index in &fleet.matching(|one| one.device.is_none()) - &denied {
        let accepted =
            until("a chip is accepted", TIMEOUT, || connect(lab, &fleet.members[index].leaf)).await;
        accepted.with_context(|| format!("c{index} after {history:#?}"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_that_a_command_describes_can_connect_after_its_fence() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 2).await?;
    let seeds =
        std::env::var("REVOQ_SEEDS").map_or(Ok(if is_long() { 200 } else { 4 }), |text| text.parse())?;
    for seed in 0..seeds {
        run_seed(&lab, seed).await.with_context(|| format!("seed {seed}"))?;
    }
    lab.cluster.shutdown().await;
    Ok(())
}
