//! Manages the robot account with which a scanner pulls images.

use std::io;

use secrecy::ExposeSecret;

use crate::auth::{new_secret, secret_hash};
use crate::model::access::{AccountName, Rights};
use crate::model::policy::ALL;
use crate::model::proto::state::v1 as pb;
use crate::model::scanner::Scanner;
use crate::state::View;
use crate::state::query::accounts::Account;

/// The change that a scanner's account needs.
pub enum Provisioning {
    Unchanged,
    InvalidName(String),
    NameTaken(String),
    /// `replaces` is set if the existing account must be removed first.
    Create {
        replaces: bool,
        put: Box<pb::PutAccount>,
    },
}

/// Plans a pull-only account for the prefix of `scanner`, and puts a new account's credentials in
/// its settings. An existing account is replaced if its grants or secret have changed.
pub fn prepare(
    view: &View,
    scanner: &mut Scanner,
    authority: pb::Authority,
    now_ms: u64,
) -> io::Result<Provisioning> {
    let name = scanner.account_name();
    let existing = match name.parse::<AccountName>() {
        Ok(parsed) => view.account(&parsed)?,
        Err(error) => return Ok(Provisioning::InvalidName(error.to_string())),
    };
    let grants = vec![pb::GrantRecord {
        pattern: match scanner.settings.prefix.as_str() {
            ALL => ALL.to_owned(),
            prefix => format!("{prefix}/*"),
        },
        rights: Rights::PULL.bits(),
        expires_at_ms: 0,
    }];
    if let Some(existing) = &existing {
        if !belongs_to(existing, scanner, view, now_ms)? {
            return Ok(Provisioning::NameTaken(format!(
                "cannot create the scanner's robot account: the name {name} is already in use"
            )));
        }
        if existing.record.grants == grants && has_only_stored_secret(existing, scanner) {
            return Ok(Provisioning::Unchanged);
        }
    }
    let secret = new_secret();
    let record = pb::AccountRecord {
        kind: pb::AccountKind::Token.into(),
        grants,
        secrets: vec![pb::SecretRecord {
            hash: secret_hash(secret.expose_secret()).into(),
            created_at_ms: now_ms,
            expires_at_ms: 0,
        }],
        created_at_ms: now_ms,
        created_by: authority.actor.clone(),
        ..pb::AccountRecord::default()
    };
    scanner.settings.account.clone_from(&name);
    scanner.settings.secret = secret.expose_secret().to_owned();
    Ok(Provisioning::Create {
        replaces: existing.is_some(),
        put: Box::new(pb::PutAccount {
            name,
            record: Some(record),
            authority: Some(authority),
            only_first: false,
        }),
    })
}

/// Returns whether the account of `scanner` exists. An unrelated account may have taken its name.
pub fn exists(view: &View, scanner: &Scanner, now_ms: u64) -> io::Result<bool> {
    if let Ok(name) = scanner.settings.account.parse::<AccountName>()
        && let Some(account) = view.account(&name)?
    {
        return belongs_to(&account, scanner, view, now_ms);
    }
    Ok(false)
}

fn belongs_to(account: &Account, scanner: &Scanner, view: &View, now_ms: u64) -> io::Result<bool> {
    Ok(scanner.settings.account == account.name.as_str()
        && account.kind() == pb::AccountKind::Token
        && (has_only_stored_secret(account, scanner) || view.is_admin_issued(account, now_ms)?))
}

/// Returns whether the account's only secret is the one in the scanner's settings. Rotating the
/// account makes this false.
fn has_only_stored_secret(account: &Account, scanner: &Scanner) -> bool {
    let stored = secret_hash(&scanner.settings.secret);
    matches!(&account.record.secrets[..], [only] if only.hash == stored)
}
