//! Reads arbitrary bytes as an archive's location, and as a segment's name, file and decrypted entries.

use revoq_archive::{Encryptor, Location, Record, SegmentHeader, SegmentName, SegmentReader};
use revoq_proto::secret::Secret;

use super::EventPairCoverage;

pub(super) fn run(data: &[u8]) -> EventPairCoverage {
    let mut coverage = EventPairCoverage::default();
    let text = String::from_utf8_lossy(data);
    let name = SegmentName::parse(&text);
    assert!(name.is_none_or(|name| name.to_string() == text && name.after <= name.last));
    let location = Location::parse(&text);
    assert!(!(text.contains("://") && matches!(location, Ok(Location::Directory(_)))));
    coverage.note((name.is_some(), location.map(|location| std::mem::discriminant(&location))));

    let Some(header) = SegmentHeader::parse(data) else { return coverage };
    let rest = data.strip_prefix(header.to_string().as_bytes()).expect("the first line round-trips");
    let secrets = [Secret::parse(&"s".repeat(32)).expect("long enough")];
    coverage.note(SegmentReader::open(&secrets, header.name, data).map(drop).expect_err("is not authentic"));

    let entries = rest.get(1..).unwrap_or_default();
    let records = read(&secrets, &header, entries, usize::MAX);
    assert_eq!(records, read(&secrets, &header, entries, 7), "chunk boundaries have no meaning");
    let mut reached = (header.name.after, header.digest_before);
    for record in records.0 {
        let (Record::Write(index, _) | Record::Applied(index, _)) = record;
        assert!(index > reached.0, "entries are in order");
        match record {
            Record::Write(_, write) => coverage.note(std::mem::discriminant(&write)),
            Record::Applied(_, digest) => {
                reached = (index, digest);
                coverage.note(index % 4);
            }
        }
    }
    assert!(records.1.is_some() || reached == (header.name.last, header.digest));
    coverage.note(records.1);
    coverage
}

/// Encrypts `entries`, so that they reach the decoder. Returns the records, and the error that ended them.
fn read(
    secrets: &[Secret],
    header: &SegmentHeader,
    entries: &[u8],
    chunk_bytes: usize,
) -> (Vec<Record>, Option<String>) {
    let (mut encryptor, mut file) = Encryptor::new(&secrets[0], header).expect("seals");
    for chunk in std::iter::once(b"keyring".as_slice()).chain(entries.chunks(chunk_bytes)) {
        file.extend(encryptor.seal(chunk.to_vec(), false).expect("seals"));
    }
    file.extend(encryptor.seal(Vec::new(), true).expect("seals"));
    let mut reader = SegmentReader::open(secrets, header.name, file.as_slice()).expect("is authentic");
    let mut records = Vec::new();
    loop {
        match reader.next_record() {
            Ok(Some(record)) => records.push(record),
            end => return (records, end.err()),
        }
    }
}
