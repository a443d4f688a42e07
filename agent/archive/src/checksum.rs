//! Checksums that reveal damage without the encryption key. No I/O.
//!
//! A JSON record carries its checksum as its last field, which covers the bytes before it. Earlier releases ignore the field.

const FIELD_PREFIX: &[u8] = br#","blake3":""#;
const FIELD_SUFFIX: &[u8] = br#""}"#;
/// Hexadecimal digits of a BLAKE3 hash that are kept.
const CHECKSUM_DIGITS: usize = 16;

pub(crate) const MISMATCH_REASON: &str = "its checksum does not match";

pub(crate) fn compute(bytes: &[u8]) -> String {
    blake3::hash(bytes).to_hex()[..CHECKSUM_DIGITS].to_owned()
}

/// Adds the checksum to a JSON object that has at least one field.
pub(crate) fn append_to_json(json: &[u8]) -> Vec<u8> {
    let fields = json.strip_suffix(b"}").unwrap_or(json);
    [fields, FIELD_PREFIX, compute(fields).as_bytes(), FIELD_SUFFIX].concat()
}

/// Verifies and parses a record. Records of earlier releases have no checksum, and are accepted unverified.
pub(crate) fn parse<T: serde::de::DeserializeOwned>(json: &[u8]) -> Result<T, String> {
    let checksummed = json.strip_suffix(FIELD_SUFFIX).and_then(<[u8]>::split_last_chunk::<CHECKSUM_DIGITS>);
    match checksummed.and_then(|(rest, sum)| Some((rest.strip_suffix(FIELD_PREFIX)?, sum))) {
        Some((fields, sum)) if compute(fields).as_bytes() != sum => Err(MISMATCH_REASON.to_owned()),
        _ => serde_json::from_slice(json).map_err(|error| format!("it is truncated or corrupt ({error})")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bit_flip_never_changes_a_value_undetected() {
        let record = append_to_json(br#"{"parts":12}"#);
        let parts = |json: &[u8]| parse::<serde_json::Value>(json).map(|record| record["parts"].as_u64());
        assert_eq!([parts(&record), parts(br#"{"parts":12}"#)], [Ok(Some(12)), Ok(Some(12))]);
        for bit in 0..record.len() * 8 {
            let mut flipped = record.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(matches!(parts(&flipped), Err(_) | Ok(Some(12))), "bit {bit}");
        }
    }
}
