//! Encoding: unknown variants are errors, and added fields are ignored.

use revoq_credentials::*;
use revoq_state::*;

use crate::support::*;

#[test]
fn commands_round_trip() {
    let operations = [
        initialize(),
        create_authority("default", "ca"),
        create_device("default", "d1", &[("site", "north")]),
        Operation::RecordUsage { used: vec![Fingerprint([9; 32])], time: START },
        Operation::Transition {
            selector: Selector::IssuedBefore { tenant: TenantName::default(), authority: None, time: START },
            transition: REVOKE,
            comment: "x".to_owned(),
        },
    ];
    for operation in operations {
        let command = Command::new("alice", START, operation);
        assert_eq!(Command::decode(&command.encode()).expect("decodes"), command);
    }
}

#[test]
fn device_names_are_not_normalized_on_decoding() {
    let read = |name: &str| minicbor::decode::<DeviceName>(&minicbor::to_vec(name).expect("encodes"));
    // The replica that wrote the name may normalize differently from this one.
    for name in ["pump-7", "S\u{fc}d 1", "Su\u{308}d"] {
        assert_eq!(read(name).expect("decodes").as_str(), name);
    }
    for bad in ["", "a/b", "a\0b", &"\u{fc}".repeat(129)] {
        read(bad).expect_err(bad);
    }
}

#[test]
fn names_that_older_releases_refuse_need_a_feature() {
    let longest = "a".repeat(128);
    for (name, of_name) in [
        ("00:11:22@x", None),
        (longest.as_str(), None),
        ("-1", Some(Feature::DeviceNames)),
        ("pump 7", Some(Feature::DeviceNames)),
        ("S\u{fc}d", Some(Feature::DeviceNames)),
    ] {
        for (operation, of_kind) in about_device(name) {
            let expected = of_kind.into_iter().chain(of_name);
            assert!(operation.features().eq(expected), "{operation:?}");
        }
    }
}

/// Returns every operation that names a device, with the feature that it needs regardless of the name.
fn about_device(device: &str) -> [(Operation, Option<Feature>); 5] {
    let certificate = certificate("default", device, 1, None, START);
    let tenant = TenantName::default();
    let token = NewToken {
        fingerprint: certificate.fingerprint,
        tenant: tenant.clone(),
        device: name(device),
        not_after: None,
    };
    let verifier = Verifier::new(vec![1; 16], 4_096, [1; 32], [2; 32]).expect("in range");
    let password = NewPassword {
        tenant,
        username: name("pump"),
        device: name(device),
        verifier,
        client_id: None,
        as_token: None,
    };
    let selector = self::device(device);
    [
        (create_device("default", device, &[]), None),
        (Operation::AddCertificate { certificate: Box::new(certificate) }, None),
        (Operation::SetPassword { password: Box::new(password) }, None),
        (Operation::Transition { selector, transition: REVOKE, comment: String::new() }, None),
        (Operation::AddToken { token: Box::new(token) }, Some(Feature::Login)),
    ]
}

#[test]
fn damaged_commands_are_errors() {
    let bytes = Command::new("alice", START, initialize()).encode();
    for length in 0..bytes.len() {
        assert!(Command::decode(&bytes[..length]).is_err(), "truncated to {length} bytes");
    }
    let mut longer = bytes.clone();
    longer.push(0);
    assert!(Command::decode(&longer).is_err(), "trailing byte");
}

#[test]
fn unknown_variants_are_errors() {
    // The status [3, 2, null] is suspended and previously active. The next two statuses have an unknown
    // state, first in the required field and then in the optional field.
    assert!(minicbor::decode::<Status>(&[0x83, 3, 2, 0xf6]).is_ok());
    assert!(minicbor::decode::<Status>(&[0x83, 9, 0xf6, 0xf6]).is_err());
    assert!(minicbor::decode::<Status>(&[0x83, 3, 9, 0xf6]).is_err());
    assert!(minicbor::decode::<Status>(&[0x83, 2, 2, 0xf6]).is_err(), "inconsistent fields");
    assert!(minicbor::decode::<Denial>(&minicbor::to_vec(denial()).expect("encodes")).is_ok());
    let mut unknown = minicbor::to_vec(denial()).expect("encodes");
    let reason = unknown.len() - 2;
    assert_eq!(unknown[reason], 1);
    unknown[reason] = 7;
    assert!(minicbor::decode::<Denial>(&unknown).is_err(), "reason 7 is not used");
    // An otherwise valid command with the unknown operation 99.
    assert!(Command::decode(&[0x84, 1, 0x61, b'a', 0, 0x82, 0x18, 99, 0x80]).is_err());
}

fn denial() -> Denial {
    Denial {
        fingerprint: Fingerprint([0; 32]),
        state: State::Revoked,
        reason: Some(RevocationReason::KeyCompromise),
        not_after: Millis(5),
    }
}

#[test]
fn added_fields_are_ignored() {
    // A tenant with a fourth field, written by a later release.
    let mut bytes = vec![0x84];
    bytes.extend(minicbor::to_vec("t").expect("encodes"));
    bytes.extend(minicbor::to_vec(Status::ACTIVE).expect("encodes"));
    bytes.extend([5, 0x61, b'x']);
    let tenant: Tenant = minicbor::decode(&bytes).expect("decodes");
    assert_eq!((tenant.name.as_str(), tenant.created), ("t", Millis(5)));
    // The same tenant with an invalid name.
    bytes[2] = b'T';
    assert!(minicbor::decode::<Tenant>(&bytes).is_err());
}

#[test]
fn outcomes_and_refusals_round_trip() {
    let mut plane = TestControlPlane::new();
    let results = [
        plane.run(create_device("default", "d1", &[])),
        plane.run(create_device("default", "d1", &[])),
        plane.transition(device("d1"), Transition::Reactivate),
        plane.transition(device("d2"), Transition::Suspend),
    ];
    for result in results {
        let bytes = minicbor::to_vec(&result).expect("encodes");
        assert_eq!(minicbor::decode::<Result<Outcome, Refusal>>(&bytes).expect("decodes"), result);
    }
}

#[test]
fn secrets_are_not_printed() {
    let Operation::Initialize { cluster, ticket_keys, .. } = initialize() else { panic!("initializes") };
    let printed = format!("{cluster:?} {ticket_keys:?} {:?}", authority("default", "ca"));
    assert!(!printed.contains("sealed_key") && !printed.contains('['), "{printed}");
}
