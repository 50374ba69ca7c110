use super::*;
use crate::mosquitto::tests::{lists, passwords, read};

const BLOCK: &str = "connection up\naddress peer\ntopic a/# both 1";

fn only(config: &str) -> (ImportedBridge, Findings) {
    let (mut source, findings) = read(config, &[]);
    assert_eq!((source.bridges.len(), findings.errors.len()), (1, 0), "{config}: {findings:?}");
    (source.bridges.remove(0), findings)
}

fn warns(findings: &Findings, text: &str) -> bool {
    findings.warnings().iter().any(|warning| warning.contains(text))
}

#[test]
fn values_are_read_as_mosquitto_reads_them() {
    let (bridge, findings) = only(
        "connection To/Cloud # a comment\r\naddresses peer # spare\r\nbridge_capath /etc/ssl/certs/\r\n\
         listener 1\nallow_anonymous true\nusername u\npassword a SECRET # b\nclientid c\n\
         topic # # all\ntopic\t+/x IN 2 here/\t# some\ntopic \"\" in 0 total $SYS/total\ntopic $SYS/#",
    );
    let it = &bridge.request;
    assert_eq!(
        [it.name.as_str(), it.url(), it.protocol(), it.username(), it.password(), it.client_id(), it.ca()],
        ["mosquitto-to-cloud", "mqtts://peer:1883", "3.1.1", "u", "a SECRET # b", "c", ""]
    );
    let rules: Vec<_> = bridge.rules.iter().map(ToString::to_string).collect();
    assert_eq!(rules, ["+/x in 2 here/ \"\"", "\"\" in 0 total $SYS/total", "# out 0"]);
    assert!(warns(&findings, "main:12: topic: it is not forwarded"), "{findings:?}");
    let steps = serde_json::to_string(&bridge.plan(&ClusterState::default()).steps).expect("a document");
    assert!(steps.contains("allow publish here/+/x") && !steps.contains("allow publish #"), "{steps}");
    assert!(!format!("{steps}{findings:?}").contains("SECRET"));
    for address in ["::1:7", "[::1]:7 other"] {
        assert_eq!(only(&BLOCK.replace("peer", address)).0.request.url(), "mqtt://[::1]:7");
    }
    for name in ["Büro".to_owned(), "a".repeat(47), "a".repeat(48)] {
        assert!(only(&BLOCK.replace("up", &name)).0.policy.is_some());
    }
}

#[test]
fn options_keep_the_behavior_of_mosquitto() {
    for (lines, flags) in [
        ("", "--clean-session false --retain true --offline-queue qos1"),
        ("queue_qos0_messages true", "--offline-queue all"),
        ("start_type lazy", "--offline-queue all"),
        ("cleansession true", "--clean-session true --retain true --offline-queue none"),
        (
            "cleansession true\nlocal_cleansession false\nbridge_outgoing_retain false",
            "false --offline-queue qos1",
        ),
        ("bridge_tls_use_os_certs true\nbridge_alpn mqtt", "--alpn mqtt"),
        ("clientid c", "--state-topic $SYS/broker/connection/c/state"),
        ("notification_topic up/state", "--state-topic up/state"),
        ("clientid c\nnotifications false", "qos1"),
        ("clientid c\nnotifications_local_only true", "qos1"),
    ] {
        let found = options::as_flags(&only(&format!("{BLOCK}\n{lines}")).0.options);
        assert!(found.ends_with(flags), "{lines}: {found}");
    }
}

#[test]
fn every_option_without_an_equivalent_is_listed() {
    let lines = "bridge_alpn mqtt,try_private false,round_robin true,start_type lazy,idle_timeout 9,threshold 3,\
        restart_timeout 1 9,keepalive_interval 9,local_clientid a,local_username a,local_password a,password a,\
        bridge_attempt_unsubscribe false,bridge_bind_address a,bridge_certfile a,bridge_insecure true,\
        bridge_max_packet_size 9,bridge_tls_version tlsv1.3";
    for line in lines.split(',') {
        assert!(lists(&only(&format!("{BLOCK}\n{line}")).1, "main:4:"), "{line}");
    }
    let (_, findings) = only(&format!("{BLOCK}\ncleansession false\ntry_private true\nstart_type automatic"));
    assert!(findings.not_imported.is_empty(), "{findings:?}");
    let (source, findings) = read(&format!("{BLOCK}\ninclude_dir d"), &[("d/a.conf", "topic b")]);
    assert!(source.bridges[0].rules.len() == 1 && lists(&findings, "d/a.conf:1:"), "{findings:?}");
}

#[test]
fn a_block_that_cannot_be_imported_is_left_out_with_a_warning() {
    let many = "topic a\n".repeat(65);
    for (lines, cause) in [
        ("address a\nbridge_psk SECRET", "main:7: bridge_psk: Revoq does not support TLS-PSK"),
        ("address a\ncleansession yes", "true or false"),
        ("address a\nbridge_require_ocsp true", "OCSP"),
        ("address a\nbridge_ca_file ca", "unknown option"),
        ("address a\nremote_password=SECRET", "unknown option"),
        ("address a\nbridge_cafile gone", "no such file"),
        ("address a\nbridge_capath empty", "no certificate"),
        ("address a\nbridge_tls_use_os_certs true\nbridge_keyfile k", "give both"),
        ("address a\nbridge_protocol_version 5", "mqttv50"),
        ("address a\naddresses b", "already set at main:6"),
        ("address mqtt://u:SECRET@a:1", "HOST:PORT"),
        ("address a:65536", "HOST:PORT"),
        ("", "no `address`"),
        (many.as_str(), "1 to 64"),
    ] {
        let (source, findings) = read(&format!("{BLOCK}\nconnection bad\ntopic b\n{lines}"), &[]);
        assert!(source.bridges.len() == 1 && findings.errors.is_empty(), "{findings:?}");
        assert!(warns(&findings, cause) && lists(&findings, "main:5:"), "{cause}: {findings:?}");
        assert!(!format!("{findings:?}").contains("SECRET"));
    }
    assert!(warns(&read(&format!("{BLOCK}\n{}", BLOCK.replace("up", "UP")), &[]).1, "too similar"));
}

#[test]
fn an_old_cluster_or_a_user_with_the_name_of_the_device_prevents_a_bridge() {
    for (user, bridge_error, cause) in
        [("u", Some("upgrade".to_owned()), "upgrade"), ("bridge-mosquitto-up", None, "rename")]
    {
        let (source, mut findings) =
            read(&format!("port 1\npassword_file p\n{BLOCK}"), &[("p", &passwords([user]))]);
        assert!(
            plan(&source, &ClusterState { bridge_error, ..ClusterState::default() }, &mut findings)
                .is_empty()
        );
        assert!(warns(&findings, cause), "{findings:?}");
    }
}
