//! Classifies and describes log entries, without revealing their secrets.

use std::fmt::{self, Debug, Write};

use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::proto::state::v1::configuration_step::Body as Step;
use crate::model::proto::state::v1::entry::Payload;
use crate::state::machine::access::authority::changes_access;
use crate::state::machine::json_commands::decode;

pub fn body(entry: &pb::Entry) -> Option<&Body> {
    match &entry.payload {
        Some(Payload::Command(command)) => command.body.as_ref(),
        _ => None,
    }
}

/// Returns the name of an enum's variant, without formatting its fields.
fn variant(value: &impl Debug) -> String {
    struct FirstWord(String);
    impl Write for FirstWord {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            self.0
                .extend(text.chars().take_while(char::is_ascii_alphanumeric));
            // A derived `Debug` writes the name first. The error stops it before any field.
            Err(fmt::Error)
        }
    }
    let mut name = FirstWord(String::new());
    let _ = write!(name, "{value:?}");
    name.0
}

/// Returns the name of the entry's command, such as `PutManifest`, or else of its payload.
pub fn kind(entry: &pb::Entry) -> String {
    match body(entry) {
        Some(body) => variant(&decode(body)),
        None => entry.payload.as_ref().map(variant).unwrap_or_default(),
    }
}

/// Returns whether `entry` can take access away. A power failure must not undo that.
pub fn may_revoke(entry: &pb::Entry) -> bool {
    let Some(body) = body(entry) else {
        return false;
    };
    let body = decode(body);
    changes_access(&body)
        || matches!(
            *body,
            Body::SetPassword(_)
                | Body::SignIn(_)
                | Body::SetNetworks(_)
                | Body::PutSigningKey(_)
                | Body::PutIssuerKeys(_)
                | Body::SetPolicy(_)
                | Body::UnsetPolicy(_)
                | Body::ChangeDelegatedPolicy(_)
                | Body::ApplyConfiguration(_)
                | Body::PutUpstream(_)
                | Body::RemoveUpstream(_)
                | Body::RemoveScanner(_)
                | Body::RevokeJoinToken(_)
                | Body::BlockRegion(_)
                | Body::Remove(_)
                | Body::SetBlock(_)
                | Body::SetSigner(_)
        )
}

/// Describes an entry that pushes a manifest. Its text may be corrupt, so it is escaped.
pub fn describe_push(entry: &pb::Entry) -> Option<String> {
    let Some(Body::PutManifest(put)) = body(entry) else {
        return None;
    };
    let name = match put.tags.is_empty() {
        true => format!("{}@{}", put.repository, put.digest),
        false => format!("{}:{}", put.repository, put.tags.join(",")),
    };
    Some(format!("push of {}", name.escape_debug()))
}

fn describe_step(step: &Step) -> String {
    match step {
        Step::RemoveAccount(remove) => format!("revocation of {}", remove.name),
        Step::UpdateAccount(update) => format!("change of account {}", update.name),
        Step::SetBlock(set) if set.block.is_some() => format!("block of {}", set.digest),
        Step::SetSigner(set) => format!("change of signer {}", set.name),
        other => variant(other),
    }
}

/// Describes an entry whose loss an operator must make up for: a push, a deletion or a change of access.
pub fn describe_change(entry: &pb::Entry) -> Option<String> {
    let text = match &*decode(body(entry)?) {
        Body::PutManifest(_) => return describe_push(entry),
        Body::DeleteTag(it) => format!("deletion of {}:{}", it.repository, it.tag),
        Body::DeleteManifest(it) => format!("deletion of {}@{}", it.repository, it.digest),
        Body::RemoveAccount(it) => format!("revocation of {}", it.name),
        Body::PutAccount(it) => format!("change of account {}", it.name),
        Body::RotateSecret(it) => format!("new secret of {}", it.name),
        Body::SetPassword(it) => format!("new password of {}", it.name),
        Body::SetGrant(it) => {
            let grant = it.grant.as_ref()?;
            let action = if grant.rights == 0 {
                "removal"
            } else {
                "change"
            };
            format!(
                "{action} of the grant on {} of {}{}",
                grant.pattern, it.account, it.group
            )
        }
        Body::SetNetworks(it) => format!("change of the networks of {}{}", it.account, it.prefix),
        Body::SetMember(it) => format!("change of {} in group {}", it.account, it.group),
        Body::RemoveGroup(it) => format!("removal of group {}", it.name),
        Body::RemoveProvider(it) => format!("removal of provider {}", it.name),
        Body::SetPolicy(pb::SetPolicy { prefix, .. })
        | Body::UnsetPolicy(pb::UnsetPolicy { prefix, .. }) => format!("change of policy {prefix}"),
        Body::ApplyConfiguration(it) => Vec::from_iter(
            it.steps
                .iter()
                .flat_map(|step| &step.body)
                .map(describe_step),
        )
        .join(", "),
        Body::DeleteImages(_) | Body::SetHold(_) => kind(entry),
        _ if !may_revoke(entry) => return None,
        Body::SetBlock(set) if set.block.is_some() => format!("block of {}", set.digest),
        Body::SetSigner(set) => format!("change of signer {}", set.name),
        other => variant(other),
    };
    Some(text.escape_debug().to_string())
}
