//! Classifies and describes log entries, without revealing their secrets.

use std::fmt::{self, Debug, Write};

use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::proto::state::v1::entry::Payload;
use crate::state::machine::access::authority::changes_access;
use crate::state::machine::carrier::Decoded;
use crate::state::machine::extension::Extension;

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
            Err(fmt::Error)
        }
    }
    let mut name = FirstWord(String::new());
    let _ = write!(name, "{value:?}");
    name.0
}

pub fn kind(entry: &pb::Entry) -> String {
    match body(entry).map(Decoded::from) {
        Some(Decoded::Protobuf(it)) => variant(it),
        Some(Decoded::Extension(it)) => variant(&it),
        None => entry.payload.as_ref().map(variant).unwrap_or_default(),
    }
}

/// Returns whether `entry` can take access away. A power failure must not undo that.
pub fn may_revoke(entry: &pb::Entry) -> bool {
    let Some(body) = body(entry) else {
        return false;
    };
    match Decoded::from(body) {
        Decoded::Extension(it) => {
            matches!(it, Extension::SetBlock { .. } | Extension::SetSigner { .. })
        }
        Decoded::Protobuf(it) => {
            changes_access(it)
                || matches!(
                    it,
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
                )
        }
    }
}
