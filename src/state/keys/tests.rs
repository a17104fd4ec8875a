//! Checks keys and values against the bytes that earlier releases stored.

use std::collections::BTreeSet;
use std::fmt::Debug;

use crate::model::oci::{Digest, Reference};
use crate::model::policy::ReplicaRequirements;
use crate::model::topology::{NodeId, Role};
use crate::state::json_records::{ExpectedRegion, RegionSettings};
use crate::state::keys;
use crate::state::keys::codec::{Codec, Empty, Flag, Json, LedgerEntry, Names, Number, Text};

#[test]
fn keys_have_the_stored_layout() {
    let digest: Digest = format!("sha256:{}", "61".repeat(32)).parse().unwrap();
    let encoded = format!("\x01{}", "a".repeat(32));
    let node = NodeId(0x0102);
    let id = "\0\0\0\0\0\0\x01\x02";
    let tag = Reference::Tag("v1".parse().unwrap());
    let placement = |wanted| keys::placement(&[node], &ReplicaRequirements::from_byte(wanted));
    let check = |key: &[u8], expected: &str| assert_eq!(key, expected.as_bytes());
    check(&keys::tag("app", "v1"), "gapp\0v1");
    check(&keys::tags("app"), "gapp\0");
    check(&keys::tag_history("app", "v1"), "yapp\0v1\0");
    check(
        &keys::tag_history_at("app", "v1", node.0),
        &format!("yapp\0v1\0{id}"),
    );
    check(&keys::link(&digest, "app"), &format!("k{encoded}app"));
    check(&keys::held(node, &digest), &format!("i{id}{encoded}"));
    check(&keys::in_use("app", &tag), "#app\0v1");
    check(
        &keys::in_use("app", &Reference::Digest(digest)),
        &format!("#app\0{encoded}"),
    );
    check(&keys::managed(&keys::account("ann")), "5aann");
    check(&placement(0), &format!("w{id}"));
    check(&placement(2), &format!("w{id}\x02"));
    assert_eq!(&keys::left_behind("eu")[..], b"\x8aeu");
}

#[test]
fn values_have_the_stored_encoding() {
    fn check<C, T>(value: T, bytes: &[u8])
    where
        C: Codec<Input = T, Value = T>,
        T: PartialEq + Debug,
    {
        assert_eq!(C::encode(&value), bytes);
        assert_eq!(C::decode(bytes).unwrap(), value);
    }
    check::<Empty, _>((), b"");
    check::<Flag, _>(false, &[0]);
    check::<Flag, _>(true, &[1]);
    check::<Text, _>("ann".to_owned(), b"ann");
    check::<Number<u32>, _>(258, &[0, 0, 1, 2]);
    check::<Number<Option<u64>>, _>(Some(258), &[0, 0, 0, 0, 0, 0, 1, 2]);
    check::<Number<Option<u64>>, _>(None, b"");
    check::<Names, _>(["b", "a"].map(str::to_owned).into(), b"a,b");
    check::<LedgerEntry, _>((1, "sha256:ab".to_owned()), b"\0\0\0\0\0\0\0\x01sha256:ab");
}

#[test]
fn log_commands_store_only_the_settings_of_an_expected_region() {
    let settings = RegionSettings {
        role: Role::Learner,
        is_remote: true,
        place: Some((1, -2)),
    };
    assert_eq!(
        Json::<ExpectedRegion>::encode(&settings.into()),
        Json::<RegionSettings>::encode(&settings)
    );
}

#[test]
fn properties_select_their_tables() {
    let set = |bytes: &[u8]| BTreeSet::from_iter(bytes.iter().copied());
    assert_eq!(
        set(keys::CACHED_TABLES),
        set(b"AHctoxqpsjwWaSGKCJOYPIVMR1$&~(/-,._'")
    );
    assert_eq!(set(keys::REBUILT_TABLES), set(b"HrlgvfkmbdnhiwWezNBQY"));
}
