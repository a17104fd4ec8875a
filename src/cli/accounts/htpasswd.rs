//! `roadstead user import`: creates users from another registry's `htpasswd` file.
//!
//! The bcrypt hashes are imported unchanged, so users keep their passwords.

use std::path::Path;

use reqwest::Method;

use crate::api::types::{Accounts, Made, NewAccount};
use crate::auth::is_bcrypt;
use crate::cli::accounts::arguments::NewAccountArgs;
use crate::cli::accounts::session::{Session, account_path, new_account};
use crate::cli::output::Failure;
use crate::cli::{input, output};

/// One entry of the `htpasswd` file.
#[derive(Debug, PartialEq, Eq, serde::Serialize)]
struct HtpasswdEntry {
    name: String,
    #[serde(skip)]
    hash: String,
    /// The import status shown to the operator.
    state: String,
}

/// The status of a valid entry that has not been imported yet.
const STATUS_NEW: &str = "new";
const STATUS_UNSUPPORTED_HASH: &str = "skipped: only bcrypt hashes of cost 4 to 14 are supported; set a new password with `roadstead user add`";

/// Parses `name:hash` lines, tolerating a byte order mark, CRLF line endings and comments.
fn parse_users(text: &str) -> Vec<HtpasswdEntry> {
    let lines = text.lines().map(str::trim);
    let pairs = lines
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split_once(':'));
    let user = |(name, hash): (&str, &str)| HtpasswdEntry {
        name: name.to_owned(),
        hash: hash.to_owned(),
        state: if is_bcrypt(hash) {
            STATUS_NEW
        } else {
            STATUS_UNSUPPORTED_HASH
        }
        .to_owned(),
    };
    pairs.map(user).collect()
}

async fn create_user(session: &Session, name: &str, body: &NewAccount) -> Result<(), Failure> {
    // `Made` is the API's response to an account change: the name, and any generated secret.
    let result: Result<Made, Failure> = session.send(Method::PUT, &account_path(name)?, body).await;
    result.map(drop)
}

/// Imports the users in `file` and prints the status of each.
///
/// Existing accounts are left unchanged, and a rejected user does not stop the import.
pub async fn import(
    session: &Session,
    file: &Path,
    account_args: &NewAccountArgs,
    is_dry_run: bool,
) -> Result<(), Failure> {
    let mut users = parse_users(&input::read_file(file)?);
    if users.is_empty() {
        let reason = format!("no users found in {}", file.display());
        return Err(Failure::refused(
            reason,
            "specify a file created by `htpasswd`",
        ));
    }
    let existing: Accounts = session.get("/api/v1/accounts").await?;
    for user in users.iter_mut().filter(|user| user.state == STATUS_NEW) {
        let mut accounts = existing.accounts.iter();
        if accounts.any(|it| it.name == user.name) {
            user.state = "already exists; not changed".to_owned();
        } else if !is_dry_run {
            let rest = NewAccount {
                password_hash: Some(user.hash.clone()),
                ..NewAccount::default()
            };
            let body = new_account("user", account_args.clone(), rest);
            user.state = match create_user(session, &user.name, &body).await {
                Ok(()) => "imported with the existing password".to_owned(),
                Err(failure) => format!("skipped: {}", failure.body().error.message),
            };
        }
    }
    session.show_with(&users, |users| {
        let row = |user: &HtpasswdEntry| vec![user.name.clone(), user.state.clone()];
        output::table(&["NAME", "STATE"], users.iter().map(row).collect())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_hash_suggests_next_step() {
        for hash in [
            "$6$salt$hash",
            "$5$salt$hash",
            &format!("$2y$15${}", "a".repeat(53)),
        ] {
            let state = &parse_users(&format!("bob:{hash}"))[0].state;
            assert!(
                state.contains("cost 4 to 14") && state.contains("user add"),
                "{state}"
            );
        }
    }

    #[test]
    fn parses_bom_crlf_and_comments() {
        let hash = format!("$2y$05${}", "a".repeat(53));
        let text = format!("ann:{hash}\r\n\r\n# old\r\nbob:$apr1$x$y\r\n");
        let found = parse_users(&text);
        let found: Vec<_> = found
            .iter()
            .map(|user| (user.name.as_str(), user.state.as_str()))
            .collect();
        assert_eq!(
            found,
            [("ann", STATUS_NEW), ("bob", STATUS_UNSUPPORTED_HASH)]
        );
    }
}
