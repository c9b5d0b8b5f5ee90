//! Stores the start of a readmission's wait on the quarantined server, so that any process can
//! continue it (M13).
//!
//! The mark is put in front of the server's nonce, which earlier versions read from its end:
//!
//! ```text
//! RANDOM@PLACEHOLDER_HASH@AGE_MS@NONCE
//! ```

use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use crate::node::message::Nonce;

/// Returns the successor of `nonce` which records that a majority served `placeholder` when the
/// quarantine had this `age`. `fresh` must never have been used.
pub(super) fn marked(nonce: &str, placeholder: &str, age: Duration, fresh: &str) -> Nonce {
    let hash = xxh3_64(placeholder.as_bytes());
    format!("{fresh}@{hash:x}@{}@{nonce}", age.as_millis()).into()
}

/// Returns the age of the quarantine from which the wait for `placeholder` counts.
pub fn marked_age(nonce: &str, placeholder: &str) -> Option<Duration> {
    let mut fields = nonce.split('@').skip(1);
    let hash = u64::from_str_radix(fields.next()?, 16).ok()?;
    let age = Duration::from_millis(fields.next()?.parse().ok()?);
    (hash == xxh3_64(placeholder.as_bytes())).then_some(age)
}

/// Returns true if `nonce` is `earlier` with a mark.
pub(super) fn is_mark_of(nonce: &str, earlier: &str) -> bool {
    nonce.splitn(4, '@').nth(3) == Some(earlier)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::quarantine_record::{QuarantineRecord, Requirements};

    #[test]
    fn a_mark_counts_for_one_exclusion_and_keeps_the_record() {
        let record = QuarantineRecord::new("a", Requirements::default());
        let (before, age) = (record.to_nonce("r"), Duration::from_millis(70));
        let nonce = marked(&before, "first", age, "fresh");
        assert_eq!(*nonce, format!("fresh@{:x}@70@{before}", xxh3_64(b"first")));
        assert_eq!(marked_age(&nonce, "first"), Some(age));
        assert_eq!(marked_age(&nonce, "second"), None);
        assert_eq!(marked_age(&before, "first"), None);
        assert_eq!(QuarantineRecord::from_nonce(&nonce), Some(record));
        assert!(is_mark_of(&nonce, &before) && !is_mark_of(&before, &nonce));
    }
}
