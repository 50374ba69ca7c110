use std::ffi::OsString;
use std::io::Write;
use std::os::unix::ffi::OsStringExt;

use super::*;

const SECRET: &str = "0123456789abcdef0123456789abcdef";

fn token() -> String {
    revoq_proto::token::JoinToken { authority_der: vec![0x30, 0], secret: [7; 32] }.to_string()
}

fn args() -> Args {
    Args {
        name: Some("a".into()),
        data: Some("/d".into()),
        listen: Some("127.0.0.1:0".into()),
        ..Args::default()
    }
}

fn load(file: impl AsRef<[u8]>, environment: &[(&str, &str)], args: Args) -> Result<Config, String> {
    let mut path = tempfile::NamedTempFile::new().expect("a temporary file");
    path.write_all(file.as_ref()).expect("written");
    let args = Args { config: Some(path.path().to_owned()), ..args };
    let variable = |name: &str| environment.iter().find(|(n, _)| *n == name).map(|(_, v)| OsString::from(v));
    let shown = path.path().display().to_string();
    layers::load(&args, variable).map_err(|error| error.to_string().replace(&shown, "FILE"))
}

#[test]
fn layers_override_each_other() {
    let file = "name = 'file'\ndata = '/data'\nlisten = '127.0.0.1:1'\n[timings]\nheartbeat = '100ms'\n\
                [limits]\nconnections = 5\nmemory = '1GiB'\nlog_bytes = 2000000\n[join]\nendpoints = ['a:1', 'b:2']\n";
    let environment = [
        ("REVOQ_CONTROL_NAME", "environment"),
        ("REVOQ_CONTROL_LISTEN", "127.0.0.1:2"),
        ("REVOQ_CONTROL_JOIN_TOKEN", &*token()),
    ];
    let flags = Args { listen: Some("127.0.0.1:3".into()), ..Args::default() };
    let config = load(file, &environment, flags).expect("a configuration");
    assert_eq!(config.name, "environment");
    assert_eq!(config.listen.port(), 3);
    assert_eq!(config.timings.heartbeat, Duration::from_millis(100));
    assert_eq!(config.limits.connections, 5);
    assert_eq!((config.limits.memory, config.limits.log_bytes), (Some(1 << 30), Some(2_000_000)));
    assert_eq!(config.join.expect("join").endpoints, ["a:1", "b:2"]);
}

#[test]
fn the_replica_list_supplies_the_advertised_address() {
    let file =
        format!("replicas = ['a=a.example:1', 'b=b.example:1']\nsecret = '{SECRET}'\nlisten = '0.0.0.0:1'");
    let config = load(file, &[], Args { listen: None, ..args() }).expect("a configuration");
    assert_eq!(config.advertised(), Some("a.example:1"));
}

#[test]
fn errors_name_origin_key_and_value() {
    for (file, expected) in [
        ("listen = 'here'", "FILE: listen = \"here\": expected an IP address and a port"),
        ("lisen = ':1'", "FILE: unknown key lisen; did you mean listen?"),
        ("socket = ':1'", "FILE: unknown key socket; valid keys are name, data, listen"),
        ("name = 'a b'", "FILE: name = \"a b\": "),
        (
            "web_listen = '0.0.0.0:1'",
            "configuration: web_listen = \"0.0.0.0:1\": give web_certificate and web_key",
        ),
        ("advertise = 'host'", "FILE: advertise = \"host\": expected host:port"),
        ("timings.heartbeat = 5", "FILE: timings.heartbeat = \"5\": expected a duration such as"),
        ("timings.drain = '2h'", "FILE: timings.drain = \"2h\": expected a duration from 1ms to 1h"),
        ("limits.handshakes = 0", "FILE: limits.handshakes = \"0\": expected a whole number"),
        ("limits.memory = 512", "FILE: limits.memory = \"512\": expected a size of at least 128MiB"),
        ("cluster = 'a/b'", "FILE: cluster = \"a/b\": expected 1 to 32"),
        ("join.token = 'secret'", "FILE: join.token = \"…\": "),
        ("join.endpoints = 'a:1, b'", "FILE: join.endpoints = \"a:1, b\": expected host:port"),
        ("x = 1\nname = ", "FILE: line 2: "),
        ("archive = '/archive'", "configuration: secret = \"\": required with archive"),
        ("archive = 's3:/bucket'", "FILE: archive = \"…\": expected a directory or s3://"),
        ("drill = 'yes'", "FILE: drill = \"yes\": expected true or false"),
        ("drill = true", "configuration: drill = \"true\": needs `restore`"),
        ("restore = '/a'\ndrop_later_denials = true", "configuration: drop_later_denials = \"true\": needs"),
        ("archive = '~/a'", "FILE: archive = \"…\": `~` is not expanded"),
        ("archive = '/a@47'", "FILE: archive = \"…\": remove `@REVISION`"),
        (
            &format!("archive = '/d/a'\nsecret = '{SECRET}'"),
            "configuration: archive = \"/d/a\": must be outside",
        ),
        ("archive_keep = 0", "FILE: archive_keep = \"0\": expected a whole number above 0"),
        ("archive_every = '1ms'", "FILE: archive_every = \"1ms\": expected a duration from 1s"),
        ("replicas = 'a'", "FILE: replicas = \"a\": expected NAME=HOST:PORT"),
        ("replicas = 'a=h:1'", "configuration: secret = \"\": required with replicas"),
        ("previous_secret = 'short'", "FILE: previous_secret = \"…\": expected at least 32 random"),
        (
            &format!("previous_secret = '{SECRET}'"),
            "configuration: secret = \"\": required with previous_secret",
        ),
        ("secret = 'short'", "FILE: secret = \"…\": expected at least 32 random"),
        (
            &format!("replicas = 'b=h:1'\nsecret = '{SECRET}'"),
            "configuration: replicas = \"…\": this replica, a, is not",
        ),
        (
            &format!("replicas = 'a=h:1'\nsecret = '{SECRET}'\nadvertise = 'g:1'"),
            "configuration: advertise = \"g:1\": differs from this replica's address",
        ),
        ("timings.election_min = '3s'", "configuration: timings.election_min = \"3s\": must be at least"),
    ] {
        let error = load(file, &[], args()).expect_err(file);
        assert!(error.starts_with(expected), "{file}: {error}");
    }
}

#[test]
fn errors_name_origins_other_than_the_file() {
    let environment = [("REVOQ_CONTROL_HTTP_LISTEN", "x")];
    let error = load("", &environment, args()).expect_err("environment");
    assert!(
        error.starts_with("environment variable REVOQ_CONTROL_HTTP_LISTEN: http_listen = \"x\""),
        "{error}"
    );
    let error = load("", &[], Args { http_listen: Some("y".into()), ..args() }).expect_err("flag");
    assert!(error.starts_with("flag --http-listen: http_listen = \"y\""), "{error}");
    let error = load("", &[], Args { name: None, ..args() }).expect_err("name");
    assert!(error.starts_with("FILE: name = \"\": required"), "{error}");
    let error = load("", &[], Args { listen: Some("0.0.0.0:1".into()), ..args() }).expect_err("advertise");
    assert!(error.contains("listen = \"0.0.0.0:1\": set advertise"), "{error}");
    let missing = Args { config: Some("/does/not/exist".into()), ..args() };
    let error = layers::load(&missing, |_| None).expect_err("no file").to_string();
    assert!(error.starts_with("/does/not/exist: "), "{error}");
}

#[test]
fn encodings_and_line_endings_do_not_change_the_result() {
    let plain = "# Ger\u{e4}t\ndata = '/daten/\u{e4}'\ntimings.drain = '1m 30s'\ntimings.compare = '1.5s'\n";
    let utf16: Vec<u8> = format!("\u{feff}{plain}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let args = || Args { data: None, ..args() };
    let expected = load(plain, &[], args()).expect("a configuration");
    assert_eq!(expected.data, PathBuf::from("/daten/\u{e4}"));
    assert_eq!(
        (expected.timings.drain, expected.timings.compare),
        (Duration::from_secs(90), Duration::from_millis(1_500))
    );
    for saved in [
        format!("\u{feff}{plain}").into_bytes(),
        plain.replace('\n', "\r\n").into_bytes(),
        plain.replace('\n', "\r").into_bytes(),
        utf16,
    ] {
        assert_eq!(load(&saved, &[], args()).as_ref(), Ok(&expected), "{saved:?}");
    }
    let error = load(b"name = 'a'\ndata = '/daten/\xe4'\n", &[], args()).expect_err("unsupported encoding");
    assert_eq!(
        error,
        "FILE: line 2 is neither UTF-8 nor UTF-16 with a byte-order mark; save the file as UTF-8"
    );
}

#[test]
fn the_archive_can_be_switched_off() {
    assert_eq!(load("archive = 'off'", &[], args()).expect("a configuration").archive, None);
}

#[test]
fn a_misspelled_key_does_not_reveal_its_value() {
    let error = load(format!("[join]\ntokn = '{SECRET}'"), &[], args()).expect_err("an unknown key");
    assert!(error.contains("unknown key join.tokn") && !error.contains(SECRET), "{error}");
}

#[test]
fn a_variable_that_is_not_utf_8_is_an_error() {
    let environment = |name: &str| (name == "REVOQ_CONTROL_RESTORE").then(|| OsString::from_vec(vec![0xe4]));
    let error = layers::load(&args(), environment).expect_err("not UTF-8").to_string();
    assert!(error.contains("REVOQ_CONTROL_RESTORE") && error.contains("expected UTF-8"), "{error}");
}

#[test]
fn unquoted_values_and_empty_tables_are_accepted() {
    let config = load("cluster = 1.5\n[limits]", &[], args()).expect("a configuration");
    assert_eq!(config.cluster.as_deref(), Some("1.5"));
}
