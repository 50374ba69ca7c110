//! The commands with which each release writes every kind of its data.

use anyhow::{Result, ensure};
use rcgen::RevocationReason;
use revoq_credentials::pem;
use revoq_mqtt::Version;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::released::UnpackedRelease;
use revoq_tests::{LeafCertificate, MqttTestClient, ProcessFleet};

/// The commands that a release introduced.
pub(super) struct Commands {
    /// Commands that create every kind of stored object.
    changes: &'static [&'static str],
    /// Commands that list those objects.
    pub(super) lists: &'static [&'static str],
}

pub(super) const SINCE_FIRST: Commands = Commands {
    changes: &[
        "tenant create acme",
        "authority create plant --tenant acme",
        "certificate issue valve-1 --authority plant --tenant acme",
        "device create lab-7 --label kind=lab --label site=north",
        "certificate issue lab-7 --authority factory --out lab-7",
        "certificate issue pump-1 --authority factory --out pump-1",
        "certificate issue pump-2 --authority factory --out pump-2",
        "certificate issue pump-3 --authority factory --out pump-3",
        "certificate issue pump-4 --authority factory --out pump-4",
        "certificate register old-sensor self-signed.pem",
        "authority trust partner --certificate partner.pem",
        "password set kiosk-1 --device kiosk-1 --password-file password",
        "password set kiosk-2 --device kiosk-2 --password-file password",
        "password suspend kiosk-2",
        "administrator issue olga --role operator",
        "setting set client_certificate optional",
        "setting set stale_grace 2m",
        "device suspend pump-2",
        "device revoke pump-3 --reason keyCompromise --yes",
        "certificate revoke --device pump-4 --yes --wait",
    ],
    lists: &[
        "administrator list",
        "audit list --all",
        "authority list",
        "authority list --tenant acme",
        "certificate list",
        "certificate list --tenant acme",
        "device list",
        "device list --tenant acme",
        "password list",
        "setting get",
        "tenant list",
    ],
};

pub(super) const SINCE_SECOND: Commands = Commands {
    changes: &[
        "token create meter",
        "access create ci --role auditor",
        "topic-map set thingsboard --yes",
        "setting set message_access allow --wait",
        "message publish devices/pump-1/state on --qos 1 --retain",
        "policy apply services --label service",
        "policy apply own-topics --all --wait",
    ],
    lists: &["access list", "policy list", "retained list", "token list", "topic-map list"],
};

pub(super) const SINCE_THIRD: Commands = Commands {
    changes: &[
        "device label lab-7 hall=3",
        "crl import partner partner.crl",
        "renewal enable --accept-external",
        "renewal token create pump-5",
        "jwt trust sso --issuer sso --audience mqtt --secret-file jwt.secret --create-devices",
        "jwt revoke sso --jti stolen --yes --wait",
    ],
    lists: &["crl list", "jwt list", "renewal token list"],
};

pub(super) const SINCE_FOURTH: Commands = Commands {
    changes: &["sso map support --role auditor", "setting set presence_address off"],
    lists: &["sso mappings"],
};

pub(super) const SINCE_FIFTH: Commands = Commands {
    changes: &[
        "policy apply slow limits.txt --device lab-7 --wait",
        "setting add outbound_allow 127.0.0.1",
        "certificate issue pump-6 --authority factory",
        "certificate revoke --device pump-6 --certificates-only --yes",
    ],
    lists: &[],
};

pub(super) const SINCE_SIXTH: Commands = Commands {
    changes: &[
        "tenant create acme --if-not-exists",
        "api-token create backend --role messenger",
        "sso map backends --role messenger",
        "setting set ignore_username_query on",
        "setting set message_access refuse --tenant acme",
        "setting set revocation_threshold 100",
        "setting set topic_token kp1/+/+/{token}/#",
        "topic-map set azure --tenant acme --yes",
        "authority trust maker --certificate maker.pem --registration on-first-use --device-name ${serial}",
        "certificate import certificates.csv",
        "password import emqx.csv",
        "device label lab-7 dismiss-flapping=always",
        "certificate issue pump-7 --authority factory",
        // In a tenant with a JWT issuer, the device counts in addition to its certificate.
        "device revoke pump-7 --expect 2 --yes",
        "message publish devices/pump-1/mode eco --qos 1 --retain --content-type text/plain --user-property a=b",
        "apply declared.toml --yes",
        "export --out exported.toml",
        "apply declared.toml --fail-on-drift",
    ],
    lists: &[
        "password list --tenant declared",
        "policy list --tenant declared",
        "setting get --tenant acme",
        "topic-map list --tenant acme",
    ],
};

pub(super) const SINCE_SEVENTH: Commands = Commands {
    changes: &[
        "setting set quota_devices 100",
        "setting set quota_devices 5000 --tenant acme",
        "setting set quota_change_rate 600 --tenant acme",
        "setting set quota_message_rate 2000 --tenant acme",
        "setting set quota_byte_rate 10MiB --tenant acme",
        "setting set suspended_clients close --tenant acme",
        "tenant usage acme",
        "device create crane-1 --label site=harbour",
        "device create crane-2 --label site=harbour",
        "device suspend --name-contains crane",
        "device reactivate --label site=harbour --yes",
        "device suspend crane-1",
        "device suspend --label site=harbour --wait",
    ],
    lists: &["device list --label site=harbour --state suspended"],
};

/// A file for `revoqctl apply`.
const DECLARED: &str = r#"
[tenants.declared.logins.backend]
password = { file = "password" }
labels = { service = "yes" }

[tenants.declared.policies.services]
labels = ["service"]
text = "allow connect"
"#;

pub(super) fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Makes the changes of `commands` with the `revoqctl` of `release`.
pub(super) async fn populate(
    release: &UnpackedRelease,
    fleet: &ProcessFleet,
    commands: &[Commands],
) -> Result<()> {
    let write = |name: &str, content: &[u8]| std::fs::write(fleet.directory().join(name), content);
    let partner = ExternalAuthority::root("partner")?;
    write("self-signed.pem", ExternalAuthority::root("self-signed")?.pem().as_bytes())?;
    write("partner.pem", partner.pem().as_bytes())?;
    write("partner.crl", &partner.crl(1, [(7, RevocationReason::KeyCompromise)])?)?;
    write("password", b"kiosk-password")?;
    write("limits.txt", b"limit messages 10/s")?;
    write("jwt.secret", &[b's'; 64])?;
    let maker = ExternalAuthority::root("maker")?;
    let returned = pem::encode(pem::CERTIFICATE, &maker.leaf("returned", 1)?.chain[0]);
    write("maker.pem", maker.pem().as_bytes())?;
    write("certificates.csv", format!("certificate,status\n\"{returned}\",suspended\n").as_bytes())?;
    write("emqx.csv", format!("user_id,password_hash,salt\nkiosk-3,{},salt\n", "5a".repeat(32)).as_bytes())?;
    write("declared.toml", DECLARED.as_bytes())?;
    for line in commands.iter().flat_map(|commands| commands.changes) {
        release.revoqctl_ok(fleet, &words(line)).await?;
    }
    Ok(())
}

/// Reads a certificate that [`populate`] has issued.
pub(super) fn leaf(fleet: &ProcessFleet, device: &str) -> Result<LeafCertificate> {
    let read = |name: &str| std::fs::read_to_string(fleet.directory().join(device).join(name));
    LeafCertificate::from_pem(&read("chain.pem")?, &read("key.pem")?)
}

/// Checks which devices can connect after [`populate`].
pub(super) async fn expect_admission(fleet: &ProcessFleet) -> Result<()> {
    for (device, is_accepted) in
        [("lab-7", true), ("pump-2", false), ("pump-3", false), ("pump-4", false), ("pump-1", true)]
    {
        let tls = fleet.tls(Some(&leaf(fleet, device)?))?;
        let connected = MqttTestClient::connect(fleet.broker(0), tls, Version::V5, device).await?;
        ensure!(connected.is_ok() == is_accepted, "{device}: {:?}", connected.err());
    }
    Ok(())
}
