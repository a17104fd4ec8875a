//! Tests of `EncryptSecrets`, and of commands that race with it.

use pb::command::Body;

use crate::state::View;
use crate::state::keyring::Keyring;
use crate::state::machine::secrets::has_plain_text;
use crate::state::machine::tests::replica::*;

fn view(replica: &Replica, seeds: &[u8]) -> View {
    View::with_keyring(replica.tree.clone(), Keyring::of(seeds))
}

/// Returns the command that a node would propose to set the password of the upstream `uphub`.
fn set_password(replica: &Replica, password: &str) -> Body {
    let mut put = Replica::put_upstream("hub", &[]);
    let upstream = put.upstream.as_mut().unwrap();
    (upstream.user, upstream.password) = ("acme".into(), password.into());
    let mut body = Body::PutUpstream(put);
    view(replica, &[1, 2]).encrypt_command(&mut body).unwrap();
    body
}

fn encrypt(replica: &Replica, seed: u8) -> Body {
    let planned = view(replica, &[1, 2]).plan_encryption(&Keyring::of(&[seed]).ids()[0]);
    Body::EncryptSecrets(planned.unwrap())
}

fn password(replica: &Replica, seed: u8) -> String {
    let upstream = view(replica, &[seed]).upstream("uphub").unwrap();
    upstream.unwrap().settings.password
}

#[test]
fn racing_commands_neither_lose_a_secret_nor_store_it_under_another_key() {
    let mut replica = Replica::new();
    replica.propose_ok(set_password(&replica, "first"));
    for seed in [1, 2] {
        let (stale, late) = (encrypt(&replica, seed), set_password(&replica, "late"));
        replica.propose_ok(set_password(&replica, &format!("newer {seed}")));
        replica.assert_refused(stale, pb::Reason::PreconditionFailed);
        replica.propose_ok(encrypt(&replica, seed));
        replica.assert_refused(late, pb::Reason::PreconditionFailed);
        assert_eq!(password(&replica, seed), format!("newer {seed}"));
        assert!(
            !replica
                .dump()
                .iter()
                .any(|(key, value)| has_plain_text(key, value))
        );
        let record = replica.view().encryption().unwrap().unwrap();
        assert_eq!(
            record.erase_up_to + 1,
            replica.log.len() as u64,
            "the refused entry is erased too"
        );
    }
    replica.check_batched_replay(3);
}

#[test]
fn earlier_key_is_needed_until_the_last_entry_is_erased() {
    let mut replica = Replica::new();
    replica.propose_ok(encrypt(&replica, 1));
    replica.propose_ok(encrypt(&replica, 2));
    let index = replica.log.len() as u64 - 1;
    for (erased_up_to, expected) in [(index - 1, Keyring::of(&[1]).ids()), (index, Vec::new())] {
        replica.propose_ok(Body::EncryptSecrets(pb::EncryptSecrets {
            erased_up_to,
            ..Default::default()
        }));
        assert_eq!(
            replica.view().encryption().unwrap().unwrap().previous_keys,
            expected
        );
    }
}
