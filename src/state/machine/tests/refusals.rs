//! Tests that stored refusals keep their released wording, even if the message for users changes.
//!
//! A command's outcome is part of the replicated state, so all releases must store identical bytes.
//! The message that is returned to the user is not stored, and can be reworded.

use crate::model::policy::{Key, Settings, quota_exceeded_message};
use crate::model::proto::state::v1::command::Body;
use crate::state::machine::deletion::guard::{Cause, Deletion};
use crate::state::machine::tests::accounts::put_group;
use crate::state::machine::tests::policies::set;
use crate::state::machine::tests::replica::*;

/// Applies a command that is refused, and returns its stored and its returned message.
fn messages(replica: &mut Replica, body: Body) -> (String, String) {
    let returned = replica.propose(1, body);
    let stored = replica.stored_outcome(1);
    assert_eq!(stored.index, returned.index);
    assert_eq!(reason(&stored), reason(&returned));
    (refusal(stored), refusal(returned))
}

fn set_policy(replica: &mut Replica, key: Key, value: &str) {
    let mut settings = Settings::default();
    settings.set(key, value).unwrap();
    replica.propose_ok(set("a", pb::PolicyRecord::from(&settings)));
}

#[test]
fn the_stored_outcome_keeps_the_released_wording() {
    let mut replica = Replica::with_version(12);
    replica.propose_ok(put_group("dev", &[]));
    let (stored, returned) = messages(&mut replica, put_group("dev", &[]));
    assert_eq!(stored, "there is a group \"dev\" already");
    assert_eq!(returned, "group \"dev\" already exists");
}

/// The deletion guard is the check that refuses to delete protected tags and manifests.
#[test]
fn the_deletion_guard_keeps_both_wordings() {
    for version in [12, COMMAND_VERSION] {
        let mut replica = Replica::with_version(version);
        replica.propose_ok(put(push("a", 100, &[], &[1])));
        replica.propose_ok(put(index("a", 110, &["v1"], &[100])));
        set_policy(&mut replica, Key::Immutable, "true");
        let (child, parent) = (digest(100), digest(110));

        let (stored, returned) = messages(&mut replica, delete_manifest("a", 100));
        assert_eq!(
            stored,
            format!(
                "manifest {child} is needed: tag v1 is immutable and stays at {parent}: \
                 policy \"a\" sets immutable=true; push under another tag, or have an operator \
                 run: roadstead policy unset 'a' immutable"
            )
        );
        let start = format!(
            "manifest {child} is part of an immutable image: tag v1 is immutable and \
             points to"
        );
        assert!(returned.starts_with(&start), "{returned}");
        let view = replica.view();
        let preview = view.check_delete(&name("a"), Deletion::Manifest(&child), Cause::User);
        assert_eq!(preview.unwrap().unwrap_err().to_string(), returned);
    }
}

#[test]
fn stored_outcomes_do_not_depend_on_the_wording_of_other_modules() {
    let mut replica = Replica::with_version(12);
    assert_eq!(
        messages(&mut replica, put_group("a b", &[])).0,
        "\"a b\" is not a name of a group: use 1 to 128 of a-z, A-Z, 0-9 and . _ @ + \
         - $, beginning with a letter or digit"
    );
    assert_eq!(
        messages(&mut replica, put_group("local", &[])).0,
        "\"local\" is a word of the registry itself; choose another name for a group"
    );
    set_policy(&mut replica, Key::Quota, "5B");
    let (stored, returned) = messages(&mut replica, put(push("a", 100, &[], &[6])));
    assert_eq!(
        stored,
        "a has 0 B of the 5 B that it may have, and this would add 6 B: delete what \
         nobody needs, or have an operator raise quota: roadstead policy set 'a' \
         quota=…"
    );
    assert_eq!(returned, quota_exceeded_message("a", Key::Quota, (0, 6), 5));
}
