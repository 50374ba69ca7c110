use std::io::Write as _;

use super::*;

fn load(arguments: &[&str]) -> Result<Config, Error> {
    Ok(CommandLine::load([&["revoq-broker"], arguments].concat())?.config)
}

fn token() -> String {
    revoq_proto::token::JoinToken { authority_der: vec![0x30, 0], secret: [7; 32] }.to_string()
}

fn file(content: impl AsRef<[u8]>) -> tempfile::NamedTempFile {
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
    file.write_all(content.as_ref()).expect("the write succeeds");
    file
}

#[test]
fn flags_override_the_file() {
    let text = format!(
        "name = \"from-file\"\ncontrol_plane = [\"a:1\", \"b:2\"]\njoin_token = {:?}\ntcp_listen = \"127.0.0.1:1883\"\n\
         handshakes_max = 9\nconnect_timeout = \"500ms\"\nshared_strategy = \"sticky\"\n\
         worker_threads = 3\n",
        token()
    );
    let file = file(&text);
    let path = file.path().to_str().expect("a path in UTF-8");
    let config =
        load(&["--config", path, "--name", "from-flag", "--http-listen", "off"]).expect("a valid config");
    assert_eq!(config.name, "from-flag");
    assert_eq!(config.control_plane, ["a:1", "b:2"]);
    assert_eq!(config.tls_listen, [everywhere(8883)]);
    assert_eq!(config.tcp_listen, ["127.0.0.1:1883".parse().expect("an address")]);
    assert_eq!(config.http_listen, None);
    assert_eq!(config.shared_strategy, SharedSubscriptionStrategy::Sticky);
    assert_eq!(config.worker_threads, Some(3));
    assert_eq!(config.sys_interval, Some(Duration::from_secs(10)));
    assert_eq!(config.limits.handshakes_max, 9);
    assert_eq!(config.limits.connect_timeout, Duration::from_millis(500));
}

#[test]
fn errors_name_file_key_and_value() {
    let path = file("tls_listen = \"8883\"\n");
    let name = path.path().to_str().expect("a path in UTF-8");
    let error = load(&["--config", name]).expect_err("no address").to_string();
    for part in [name, "tls_listen", "\"8883\"", "address:port"] {
        assert!(error.contains(part), "{error} lacks {part}");
    }
    let path = file("tls_listn = \"off\"\n");
    let name = path.path().to_str().expect("a path in UTF-8");
    let error = load(&["--config", name]).expect_err("misspelt").to_string();
    for part in [name, "unknown key tls_listn", "tls_listen"] {
        assert!(error.contains(part), "{error} lacks {part}");
    }
    let error = load(&["--config", "/nonexistent/x.toml"]).expect_err("no such file").to_string();
    assert!(error.contains("/nonexistent/x.toml") && error.contains("No such file"), "{error}");
}

#[test]
fn each_wrong_value_is_refused_with_its_flag() {
    for (flag, value) in [
        ("--control-plane", "https://a"),
        ("--name", "a b"),
        ("--handshakes-max", "0"),
        ("--shared-strategy", "fair"),
        ("--worker-threads", "0"),
        ("--sys-interval", "10"),
        ("--connect-timeout", "10"),
        ("--handshake-timeout", "0s"),
        ("--packet-size-max", "1"),
        ("--tls-record-size-max", "511"),
        ("--tls-record-size-max", "16385"),
        ("--tls-record-size-max", "4k"),
        ("--tcp-listen", "localhost"),
        ("--wss-listen", "off,127.0.0.1:8084"),
        ("--http-listen", "127.0.0.1:1,127.0.0.1:2"),
        ("--ws-path", "mqtt"),
        ("--response-information", "answers/#"),
        ("--proxy-protocol", "v2"),
        ("--ws-path", "/mqtt?x"),
        ("--quic-multi-stream", "yes"),
        ("--quic-streams-max", "33"),
        ("--quic-streams-max", "0"),
        ("--ws-origins", "console.example.com"),
        ("--ws-origins", "https://console.example.com/"),
        ("--join-token-file", "/nonexistent/token"),
    ] {
        let error = load(&[flag, value]).expect_err(flag).to_string();
        assert!(error.contains(flag) && error.contains(value), "{error}");
    }
}

#[test]
fn sys_topics_can_be_disabled() {
    let token = token();
    let needed = ["--name", "n", "--control-plane", "a:1", "--join-token", &token];
    for (value, expected) in [("off", None), ("0", None), ("500ms", Some(Duration::from_millis(500)))] {
        let config = load(&[&needed[..], &["--sys-interval", value]].concat()).expect("a valid config");
        assert_eq!(config.sys_interval, expected, "{value}");
    }
}

#[test]
fn tls_records_can_be_made_small() {
    let token = token();
    let needed = ["--name", "n", "--control-plane", "a:1", "--join-token", &token];
    assert_eq!(load(&needed).expect("a valid config").tls_record_size_max, None);
    for (value, expected) in [("off", None), ("512", Some(512)), ("16384", Some(16_384))] {
        let config =
            load(&[&needed[..], &["--tls-record-size-max", value]].concat()).expect("a valid config");
        assert_eq!(config.tls_record_size_max, expected, "{value}");
    }
}

#[test]
fn a_token_is_redacted_in_errors_and_debug_output() {
    let error = load(&["--join-token", "revoq1.secret"]).expect_err("not a token").to_string();
    assert!(error.contains("--join-token") && !error.contains("revoq1.secret"), "{error}");
    assert!(!format!("{:?}", Config { join_token: Some(token()), ..Config::default() }).contains("revoq1"));
}

#[test]
fn the_passphrase_comes_from_a_value_or_a_file_and_is_redacted() {
    let token = token();
    let needed = ["--name", "n", "--control-plane", "a:1", "--join-token", &token];
    let load = |others: &[&str]| load(&[&needed[..], others].concat());
    let text = |config: Config| config.tls_passphrase.map(|passphrase| passphrase.text().to_owned());
    let [one, lines, empty] = [" open sesame \r\n", "open\nsesame\n", "\n"].map(file);
    let [one, lines, empty] = [&one, &lines, &empty].map(|file| file.path().to_str().expect("a UTF-8 path"));
    assert_eq!(text(load(&[]).expect("the passphrase is optional")), None);
    let given = load(&["--tls-passphrase", "open sesame"]).expect("a valid config");
    assert!(!format!("{given:?}{:?}", given.tls_passphrase).contains("sesame"));
    assert_eq!(text(given).as_deref(), Some("open sesame"));
    let given = load(&["--tls-passphrase-file", one]).expect("a valid config");
    assert_eq!(text(given).as_deref(), Some(" open sesame "));
    for (arguments, expected) in [
        (&["--tls-passphrase-file", lines][..], "several lines"),
        (&["--tls-passphrase-file", empty], "passphrase is empty"),
        (&["--tls-passphrase-file", "/nonexistent/passphrase"], "No such file"),
        (&["--tls-passphrase", ""], "passphrase is empty"),
        (&["--tls-passphrase", "open sesame", "--tls-passphrase-file", one], "only one of the two"),
    ] {
        let error = load(arguments).expect_err(expected).to_string();
        assert!(error.contains(expected) && error.contains("--tls-passphrase"), "{error}");
        assert!(!error.contains("sesame"), "{error}");
    }
    let config = file(format!("tls_passphrase_file = {lines:?}"));
    let config = config.path().to_str().expect("a UTF-8 path");
    assert!(load(&["--config", config]).is_err());
    let config = file(format!("tls_passphrase_file = {one:?}"));
    let config = config.path().to_str().expect("a UTF-8 path");
    let other = file("another");
    let other = other.path().to_str().expect("a UTF-8 path");
    let given = load(&["--config", config, "--tls-passphrase-file", other]).expect("the flag overrides");
    assert_eq!(text(given).as_deref(), Some("another"));
}

const SECRET: &str = "0123456789abcdef0123456789abcdef";

#[test]
fn missing_and_conflicting_keys_are_reported() {
    let token = token();
    let good = ["--name", "n", "--control-plane", "a:1", "--join-token", &token];
    load(&good).expect("a valid config");
    for (arguments, expected) in [
        (&good[..2], "control_plane is missing"),
        (&good[..4], "either join_token, join_secret or the identity_"),
        (&[&good[..], &["--tls-key", "k"]].concat()[..], "0 and 1 are given"),
        (&[&good[..], &["--tls-certificate", "a,b", "--tls-key", "k"]].concat()[..], "2 and 1 are given"),
        (&[&good[..], &["--tls-listen", "off"]].concat()[..], "no listener is enabled"),
        (&[&good[..], &["--identity-node", "3"]].concat()[..], "either join_token, "),
        (&[&good[..], &["--join-secret", SECRET]].concat()[..], "either join_token, "),
        (&[&good[..4], &["--identity-node", "3"]].concat()[..], "must all be set"),
    ] {
        let error = load(arguments).expect_err(expected).to_string();
        assert!(error.contains(expected), "{error}");
    }
}

fn load_file(text: &str) -> Result<Config, Error> {
    let text = format!("name = \"n\"\ncontrol_plane = \"a:1\"\njoin_token = {:?}\n{text}", token());
    let file = file(&text);
    load(&["--config", file.path().to_str().expect("a path in UTF-8")])
}

#[test]
fn a_listener_can_have_its_own_record_size() {
    let table = |kind, size| format!("[[listener]]\nkind = '{kind}'\nlisten = '127.0.0.1:0'\n{size}\n");
    let tables = [
        table("wss", "tls_record_size_max = '1KiB'"),
        table("tls", "tls_record_size_max = 'off'"),
        table("tls", "tls_record_per_packet = true"),
        table("quic", ""),
    ];
    let text = format!("tls_listen = '127.0.0.1:0'\ntls_record_size_max = 4096\n{}", tables.concat());
    let mut config = Config::default();
    config.read(file(&text).path()).expect("a valid config");
    let listeners = config.all_listeners();
    assert_eq!(
        Vec::from_iter(listeners.iter().map(|listener| config.record_size_max(listener))),
        [Some(4096), Some(1024), None, Some(4096), None]
    );
    assert_eq!(
        Vec::from_iter(listeners.iter().map(|listener| listener.tls_record_per_packet)),
        [false, false, false, true, false]
    );
    for (text, problem) in [
        (table("quic", "tls_record_size_max = 1024"), "only kinds tls and wss"),
        (table("wss", "tls_record_per_packet = true"), "only kind tls"),
        (table("tls", "tls_record_size_max = 100"), "512 to 16384"),
    ] {
        let error = load_file(&text).expect_err(problem).to_string();
        assert!(error.contains(problem), "{error}");
    }
}

#[test]
fn keys_accept_several_addresses_and_tables_have_their_own_settings() {
    let text = r#"
        tls_listen = ["192.0.2.1:8883", "[::]:8883"]
        ws_listen = "127.0.0.1:8083"
        ws_path = "/"
        [[listener]]
        kind = "wss"
        listen = ["0.0.0.0:443", "[::1]:443"]
        path = "/inside"
        proxy_protocol = true
        origins = ["https://a.example", "https://b.example:444"]
        [[listener]]
        kind = "tcp"
        listen = "127.0.0.1:1883"
        topic_token = "kp1/+/+/{token}/#"
        [[listener]]
        kind = "quic"
        listen = "127.0.0.1:14567"
        multi_stream = true
    "#;
    let listeners = load_file(text).expect("a valid config").all_listeners();
    let shown: Vec<_> =
        listeners.iter().map(|each| format!("{} {}", each.kind.name(), each.address)).collect();
    let expected = [
        "tls 192.0.2.1:8883",
        "tls [::]:8883",
        "ws 127.0.0.1:8083",
        "wss 0.0.0.0:443",
        "wss [::1]:443",
        "tcp 127.0.0.1:1883",
        "quic 127.0.0.1:14567",
    ];
    assert_eq!(shown, expected);
    assert_eq!(listeners[3].path.as_deref(), Some("/inside"));
    assert_eq!(listeners[4].origins.as_ref().map(Vec::len), Some(2));
    assert_eq!(listeners[4].proxy_protocol, Some(true));
    assert_eq!((listeners[5].multi_stream, listeners[6].multi_stream), (None, Some(true)));
    assert_eq!(listeners[5].topic_token, "kp1/+/+/{token}/#".parse().ok());
    assert_eq!((&listeners[2].path, &listeners[5].origins), (&None, &None), "the defaults apply");
}

#[test]
fn tables_replace_the_default_and_nothing_else() {
    let table = "[[listener]]\nkind = \"tcp\"\nlisten = \"127.0.0.1:1883\"\n";
    let count = |text: &str| load_file(text).expect("a valid config").all_listeners().len();
    assert_eq!(count(""), 1);
    assert_eq!(count(table), 1);
    assert_eq!(count(&format!("tls_listen = \"127.0.0.1:8883\"\n{table}")), 2);
    assert!(load_file("tls_listen = \"off\"").is_err());
}

#[test]
fn errors_of_tables_name_file_table_key_and_value() {
    let good = "[[listener]]\nkind = \"wss\"\nlisten = \"127.0.0.1:1\"\n";
    for (text, parts) in [
        ("kind = \"mqtt\"", &["kind", "\"mqtt\"", "tcp, tls, ws, wss, quic"][..]),
        ("listen = \"127.0.0.1:1\"", &["kind", "is missing"]),
        ("kind = \"tls\"", &["listen", "is missing"]),
        ("kind = \"tls\"\nlisten = \"8883\"", &["listen", "\"8883\"", "address:port"]),
        ("kind = \"tls\"\nlisten = 8883", &["listen", "\"8883\"", "address:port"]),
        ("kind = \"tls\"\nlisten = [8883]", &["listen", "array", "expected a string"]),
        ("kind = \"tls\"\nlisten = \"127.0.0.1:1\"\npath = \"/x\"", &["path", "only kinds ws and wss"]),
        ("kind = \"ws\"\nlisten = \"127.0.0.1:1\"\npath = \"x\"", &["path", "\"x\"", "begins with /"]),
        ("kind = \"quic\"\nlisten = \"127.0.0.1:1\"\nproxy_protocol = true", &["proxy_protocol", "QUIC"]),
        (
            "kind = \"quic\"\nlisten = \"127.0.0.1:1\"\ntopic_token = \"{token}\"",
            &["topic_token", "QUIC listeners"],
        ),
        (
            "kind = \"tls\"\nlisten = \"127.0.0.1:1\"\ntopic_token = \"a/#\"",
            &["topic_token", "{token} for one"],
        ),
        ("kind = \"tcp\"\nlisten = \"127.0.0.1:1\"\nproxy_protocol = \"v1\"", &["\"v1\"", "true or false"]),
        (
            "kind = \"tls\"\nlisten = \"127.0.0.1:1\"\nmulti_stream = true",
            &["multi_stream", "only kind quic"],
        ),
        ("kind = \"ws\"\nlisten = \"127.0.0.1:1\"\npaths = \"/x\"", &["paths", "unknown key", "origins"]),
    ] {
        let error = load_file(&format!("{good}[[listener]]\n{text}\n")).expect_err(text).to_string();
        assert!(error.starts_with('/') && error.contains(".tmp"), "{error}");
        for part in ["[[listener]] number 2"].iter().chain(parts) {
            assert!(error.contains(part), "{error} lacks {part}");
        }
    }
    let error = load_file("listener = \"off\"").expect_err("no tables").to_string();
    assert!(error.contains("[[listener]]"), "{error}");
}

#[test]
fn files_are_read_in_any_supported_encoding_and_line_ending() {
    let token = token();
    let plain = format!(
        "# Ger\u{e4}t\nname = \"n\"\ncontrol_plane = \"a:1\"\njoin_token = {token:?}\nconnect_timeout = \"1m 30s\"\n"
    );
    let utf16 = |text: &str| -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
    };
    let load = |option: &str, content: &[u8], others: &[&str]| {
        let file = file(content);
        load(&[&[option, file.path().to_str().expect("a path in UTF-8")], others].concat())
    };
    for saved in [
        plain.clone().into_bytes(),
        format!("\u{feff}{plain}").into_bytes(),
        plain.replace('\n', "\r\n").into_bytes(),
        plain.replace('\n', "\r").into_bytes(),
        utf16(&plain),
    ] {
        let config = load("--config", &saved, &[]).expect("a valid config");
        assert_eq!((config.name.as_str(), config.join_token.as_ref()), ("n", Some(&token)), "{saved:?}");
        assert_eq!(config.limits.connect_timeout, Duration::from_secs(90));
    }
    let others = ["--name", "n", "--control-plane", "a:1"];
    let config = load("--join-token-file", &utf16(&format!("{token}\r\n")), &others).expect("a valid config");
    assert_eq!(config.join_token, Some(token));
    let error =
        load("--config", b"name = \"n\"\n# Ger\xe4t\n", &[]).expect_err("an unknown encoding").to_string();
    assert!(error.contains("line 2 is neither UTF-8"), "{error}");
    let error = load("--config", b"name = \"n\"\njoin_token = revoq1.secret\n", &[])
        .expect_err("no quotes")
        .to_string();
    assert!(error.contains("line 2: ") && !error.contains("secret"), "{error}");
}

#[test]
fn durations_share_one_syntax() {
    let token = token();
    let needed = ["--name", "n", "--control-plane", "a:1", "--join-token", &token];
    let load = |flag: &str, value: &str| load(&[&needed[..], &[flag, value]].concat());
    for (value, seconds) in
        [("90s", 90), ("1m 30s", 90), ("7d", 604_800), ("1 week", 604_800), ("0", 0), ("never", u32::MAX)]
    {
        let config = load("--session-expiry-max", value).expect(value);
        assert_eq!(config.limits.session.session_expiry_s_max, seconds, "{value}");
    }
    for value in ["0", "0s", "never", "999us"] {
        let error = load("--handshake-timeout", value).expect_err(value).to_string();
        assert!(error.contains("expected a duration"), "{error}");
    }
}

#[test]
fn values_of_other_types_are_rejected() {
    for (text, expected) in [
        ("tls_passphrase = 1.50", "expected a string"),
        ("tls_names = [1]", "expected a string"),
        ("[limits]", "unknown key limits"),
    ] {
        let error = load_file(text).expect_err(text).to_string();
        assert!(error.contains(expected), "{error}");
    }
}
