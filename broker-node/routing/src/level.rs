use std::borrow::Borrow;
use std::hash::{Hash, Hasher};

/// Maximum length of an inline [`LevelName`], chosen so that the inline variant is no larger than the heap
/// variant (a pointer, a length and the enum tag).
const INLINE_MAX: usize = 22;

/// An owned topic level. It is a copy, because a slice of the packet would keep its whole frame in memory.
///
/// Most levels are short and are stored inline, which saves an allocation and a pointer dereference.
#[derive(Clone)]
pub(crate) enum LevelName {
    Inline(u8, [u8; INLINE_MAX]),
    Heap(Box<[u8]>),
}

impl From<&[u8]> for LevelName {
    fn from(bytes: &[u8]) -> LevelName {
        match u8::try_from(bytes.len()) {
            Ok(len) if bytes.len() <= INLINE_MAX => {
                let mut inline = [0; INLINE_MAX];
                inline[..bytes.len()].copy_from_slice(bytes);
                LevelName::Inline(len, inline)
            }
            _ => LevelName::Heap(bytes.into()),
        }
    }
}

impl LevelName {
    pub(crate) fn as_slice(&self) -> &[u8] {
        match self {
            LevelName::Inline(len, bytes) => &bytes[..usize::from(*len)],
            LevelName::Heap(bytes) => bytes,
        }
    }
}

impl Borrow<[u8]> for LevelName {
    fn borrow(&self) -> &[u8] {
        self.as_slice()
    }
}

impl PartialEq for LevelName {
    fn eq(&self, other: &LevelName) -> bool {
        self.as_slice() == other.as_slice()
    }
}

impl Eq for LevelName {}

impl Hash for LevelName {
    // Must hash like `[u8]`, because lookups use a slice as the key.
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_slice().hash(state);
    }
}

/// Returns the level of `topic` that starts at offset `at`, and the offset of the next level if there is one.
pub(crate) fn next_level(topic: &[u8], at: usize) -> (&[u8], Option<usize>) {
    let rest = &topic[at..];
    match rest.iter().position(|&byte| byte == b'/') {
        Some(len) => (&rest[..len], Some(at + len + 1)),
        None => (rest, None),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn names_of_every_length_are_found_by_their_bytes() {
        assert_eq!(size_of::<LevelName>(), 24);
        let bytes: Vec<u8> = (0..64).collect();
        let names: HashSet<LevelName> = (0..=64).map(|len| LevelName::from(&bytes[..len])).collect();
        for len in 0..=64 {
            let name = names.get(&bytes[..len]).expect("every length was inserted");
            assert_eq!(name.as_slice(), &bytes[..len]);
            assert_eq!(matches!(name, LevelName::Inline(..)), len <= INLINE_MAX);
        }
        assert!(!names.contains(&bytes[1..2]) && names.len() == 65);
    }
}
