//! Names, identifiers and times.

use proptest::prelude::*;
use revoq_credentials::*;
use unicode_normalization::UnicodeNormalization;

use crate::support::device_name;

fn error<T: std::str::FromStr<Err = NameError> + std::fmt::Debug>(text: &str) -> NameError {
    text.parse::<T>().expect_err("not a valid name")
}

macro_rules! bounds {
    ($($Type:ident $max:literal $good:expr, $bad:expr;)*) => {$(
        let longest = "a".repeat($max);
        assert_eq!(longest.parse::<$Type>().expect("the longest").as_str(), longest);
        assert_eq!(error::<$Type>(&"a".repeat($max + 1)).value.chars().count(), 65.min($max + 1));
        for good in $good {
            assert_eq!(good.parse::<$Type>().expect("valid").to_string(), *good);
        }
        for bad in $bad {
            let error = error::<$Type>(bad);
            assert!(error.to_string().contains(&*error.value) && error.to_string().contains(error.rule));
        }
    )*};
}

#[test]
fn rules() {
    bounds! {
        TenantName 64 &["default", "0", "a.b_c-d"], &["", "A", "-a", "a/b", "ä", "a\0"];
        AuthorityName 64 &["ca-1"], &["", "CA", ".ca"];
        DeviceName 128 &["Sensor_1", "00:11:22@x", "a.b-c", "Pumpe 7 (Süd)", "водомер-12", "CN=x, O=y", "-1", "水 №3"],
            &["", "a/b"];
        AdministratorName 64 &["alice@example.com"], &["", "@alice", "a b"];
        NodeName 64 &["broker-1.example"], &["", "-broker"];
        LabelKey 63 &["example.com/site", "/", "-"], &["", "a=b", "a:b"];
        LabelValue 63 &["", "Halle_3", "Hall 3", "Süd"], &["a/b", "a=b"];
    }
    assert_eq!(TenantName::default().as_str(), "default");
}

#[test]
fn an_error_names_field_value_and_rule() {
    let error = error::<TenantName>("No");
    assert_eq!(
        error.to_string(),
        "tenant `No` is not valid: 1 to 64 characters from a-z 0-9 . _ -, starting with a letter or digit"
    );
}

#[test]
fn device_names_are_normalized() {
    for (given, name) in [
        ("Su\u{308}d", "S\u{fc}d"),
        ("\u{212b}", "\u{c5}"),
        (" pump 7\r\n", "pump 7"),
        ("\u{a0}\u{3000}pump\u{2003}", "pump"),
        ("two  spaces", "two  spaces"),
        // Characters that other normal forms would change.
        ("\u{fb01}lter \u{2460}", "\u{fb01}lter \u{2460}"),
    ] {
        assert_eq!(given.parse::<DeviceName>().expect("valid").as_str(), name);
    }
    assert_ne!("Pump".parse::<DeviceName>(), "pump".parse());
}

#[test]
fn device_name_length_is_counted_in_characters() {
    for (character, in_normal_form) in [("水", "水"), ("u\u{308}", "ü"), ("😀", "😀")] {
        let longest: DeviceName = character.repeat(DeviceName::LENGTH_MAX).parse().expect("the longest");
        assert_eq!(longest.as_str(), in_normal_form.repeat(128));
        let error = error::<DeviceName>(&character.repeat(129));
        assert!(error.to_string().ends_with("; the name is too long"), "{error}");
    }
}

#[test]
fn invisible_characters_are_rejected_and_escaped_in_the_error() {
    for (given, shown) in [
        ("a\tb", "a\\tb"),
        ("a\0", "a\\u{0}"),
        ("a\u{85}b", "a\\u{85}b"),
        ("\u{feff}a", "\\u{feff}a"),
        ("a\u{200b}b", "a\\u{200b}b"),
        ("a\u{202e}b", "a\\u{202e}b"),
        ("a\u{2028}b", "a\\u{2028}b"),
        ("a\u{ad}b", "a\\u{ad}b"),
        ("a\u{e0041}", "a\\u{e0041}"),
    ] {
        let expected = format!(
            "device `{shown}` is not valid: 1 to 128 characters, none of them `/` or invisible; the name contains an invisible character"
        );
        assert_eq!(error::<DeviceName>(given).to_string(), expected);
    }
    for needed in ["نامه\u{200c}ای", "ක්\u{200d}ෂ", "👩\u{200d}🔧", "\u{600}123"] {
        assert_eq!(needed.parse::<DeviceName>().expect("valid").as_str(), needed);
    }
    assert!(error::<DeviceName>(" \n").to_string().ends_with("; the name is blank"));
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn spellings_that_look_the_same_name_one_device(name in device_name()) {
        for spelling in [name.as_str().nfd().collect(), name.to_string(), format!(" {name}\n")] {
            prop_assert_eq!(spelling.parse(), Ok(name.clone()));
        }
    }

    #[test]
    fn names_that_every_release_accepts_are_unchanged(text in "[A-Za-z0-9][A-Za-z0-9._:@-]{0,127}") {
        let name: DeviceName = text.parse().expect("valid");
        prop_assert_eq!(name.as_str(), &text);
        prop_assert_eq!(minicbor::to_vec(&name).expect("encodes"), minicbor::to_vec(&text).expect("encodes"));
        let uri = x509::DeviceUri { tenant: TenantName::default(), device: name };
        prop_assert_eq!(uri.to_string(), format!("urn:revoq:default:{text}"));
    }
}

#[test]
fn fingerprints() {
    let fingerprint = Fingerprint::of(b"abc");
    let hex = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    assert_eq!(fingerprint.to_string(), hex);
    let upper = hex.to_uppercase();
    let colons = upper.as_bytes().chunks(2).map(|c| String::from_utf8_lossy(c).into_owned());
    let colons = colons.collect::<Vec<_>>().join(":");
    assert_eq!(colons.parse(), Ok(fingerprint));
    assert_eq!(hex.parse(), Ok(fingerprint));
    for bad in ["", &hex[1..], &hex[2..], &format!("{hex}0"), &hex.replace('b', "g"), "::"] {
        error::<Fingerprint>(bad);
    }
    assert_eq!("00112233445566778899aabbccddeeff".parse::<CertificateId>().expect("valid").0[15], 0xff);
    error::<CertificateId>("0011");
}

#[test]
fn serials() {
    for (text, bytes) in [
        ("0", vec![0]),
        ("255", vec![255]),
        ("256", vec![1, 0]),
        ("0x0100", vec![1, 0]),
        ("0X1", vec![1]),
        ("01:00", vec![1, 0]),
        ("00:ff", vec![255]),
        ("1461501637330902918203684832716283019655932542975", vec![255; 20]),
    ] {
        let serial: Serial = text.parse().expect("valid");
        assert_eq!(serial.as_bytes(), bytes, "{text}");
        assert_eq!(serial.to_string().parse(), Ok(serial));
    }
    let too_big = "1461501637330902918203684832716283019655932542976";
    let too_long = format!("0x{}", "ff".repeat(21));
    for bad in ["", "0x", ":", "h", "xyz", "-1", "serial=", "serial=-01", too_big, &too_long, &"9".repeat(60)]
    {
        error::<Serial>(bad);
    }
    assert!(Serial::from_bytes(&[]).is_err());
    assert_eq!(Serial::from_bytes(&[0, 0]).expect("zero").as_bytes(), [0]);
}

#[test]
fn serials_as_tools_print_them() {
    let sixteen = Serial::from_bytes(&[16]).expect("valid");
    for text in [
        "serial=10",
        "serial=0x10",
        "Serial Number: 16 (0x10)",
        "16 (0x10)",
        "Serial Number: 10",
        "Serial Number:\n            10",
        "SERIAL NUMBER (hex): 0010",
        "0x10",
        " 0X0010 ",
        "10h",
        "00:10",
        "\u{200e}00 10 h",
    ] {
        let expected = ParsedSerialNumber { serial: sixteen.clone(), in_hexadecimal: None };
        assert_eq!(text.parse(), Ok(expected), "{text:?}");
    }
    let long = Serial::from_bytes(&[0x3f, 0xa9, 0x10]).expect("valid");
    for text in ["3f:a9:10", "3F A9 10", "3fa910", "Serial Number:\n    3f:a9:10\n", "serial=3FA910"] {
        let ParsedSerialNumber { serial, in_hexadecimal } = text.parse().expect(text);
        assert_eq!((&serial, in_hexadecimal), (&long, None), "{text:?}");
    }
    // Plain digits can be decimal or hexadecimal.
    for (text, decimal, hexadecimal) in
        [("10", 10, Some(16)), ("0010", 10, Some(16)), ("9", 9, None), ("1 2", 12, Some(18))]
    {
        let serial = |byte| Serial::from_bytes(&[byte]).expect("valid");
        let expected =
            ParsedSerialNumber { serial: serial(decimal), in_hexadecimal: hexadecimal.map(serial) };
        assert_eq!(text.parse(), Ok(expected), "{text:?}");
    }
}

#[test]
fn times() {
    for (millis, text) in [
        (0, "1970-01-01T00:00:00.000Z"),
        (951_782_400_000, "2000-02-29T00:00:00.000Z"),
        (1_767_225_599_999, "2025-12-31T23:59:59.999Z"),
        (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
    ] {
        assert_eq!(Millis(millis).to_string(), text);
    }
    assert_eq!(Millis(u64::MAX).plus(1), Millis(u64::MAX));
    assert_eq!(Millis(1).minus(2), Millis(0));
}
