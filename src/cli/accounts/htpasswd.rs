//! `roadstead user import`: creates users from another registry's `htpasswd` file.
//!
//! The bcrypt hashes are imported unchanged, so users keep their passwords.

use std::collections::HashMap;
use std::convert::Infallible;
use std::path::Path;

use crate::api::endpoints::{CreateAccount, ListAccounts};
use crate::api::types::NewAccount;
use crate::auth::is_bcrypt;
use crate::cli::accounts::arguments::NewAccountArgs;
use crate::cli::accounts::session::{Session, new_account, path_segment};
use crate::cli::{input, output};
use crate::client::Failure;
use crate::util::bulk::run_steps;

/// One entry of the `htpasswd` file.
#[derive(Debug, PartialEq, Eq, serde::Serialize)]
struct HtpasswdEntry {
    name: String,
    #[serde(skip)]
    hash: String,
    /// The numbers of the user's lines.
    #[serde(skip)]
    lines: Vec<usize>,
    /// Whether those lines have different hashes.
    #[serde(skip)]
    is_ambiguous: bool,
    /// The import status shown to the operator.
    state: String,
}

/// The status of a valid entry that has not been imported yet.
const STATUS_NEW: &str = "new";
const STATUS_UNSUPPORTED_HASH: &str = "skipped: only bcrypt hashes of cost 4 to 14 are supported; set a new password with `roadstead user add`";

/// Parses `name:hash` and `name:hash:comment` lines into one entry for each name. Tolerates CRLF
/// line endings and comment lines.
///
/// Servers disagree on which of a user's lines counts, so a user with different hashes is skipped.
fn parse_users(text: &str) -> Vec<HtpasswdEntry> {
    let mut users: Vec<HtpasswdEntry> = Vec::new();
    let mut positions = HashMap::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        let Some((name, rest)) = line.split_once(':').filter(|_| !line.starts_with('#')) else {
            continue;
        };
        let hash = rest.split_once(':').map_or(rest, |(hash, _comment)| hash);
        let position = *positions.entry(name).or_insert(users.len());
        if position == users.len() {
            let state = match is_bcrypt(hash) {
                true => STATUS_NEW,
                false => STATUS_UNSUPPORTED_HASH,
            };
            users.push(HtpasswdEntry {
                name: name.to_owned(),
                hash: hash.to_owned(),
                lines: Vec::new(),
                is_ambiguous: false,
                state: state.to_owned(),
            });
        }
        let user = &mut users[position];
        user.lines.push(number);
        user.is_ambiguous |= user.hash != hash;
    }
    for user in users.iter_mut().filter(|user| user.is_ambiguous) {
        let lines = Vec::from_iter(user.lines.iter().map(usize::to_string)).join(", ");
        user.state = format!("skipped: lines {lines} have different hashes");
    }
    users
}

async fn create_user(session: &Session, name: &str, body: NewAccount) -> Result<(), Failure> {
    let name = path_segment(name)?;
    session.send(CreateAccount { name, body }).await.map(drop)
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
    let existing = session.send(ListAccounts {}).await?;
    let mut steps = Vec::new();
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
            steps.push((1, async move {
                user.state = match create_user(session, &user.name, body).await {
                    Ok(()) => "imported with the existing password".to_owned(),
                    Err(failure) => format!("skipped: {}", failure.body().error.message),
                };
                Ok::<_, Infallible>(())
            }));
        }
    }
    run_steps(steps).await;
    session.show_with(&users, |users| {
        let row = |user: &HtpasswdEntry| vec![user.name.clone(), user.state.clone()];
        output::table(&["NAME", "STATE"], users.iter().map(row).collect())
    })?;
    match users.iter().filter(|user| user.is_ambiguous).count() {
        0 => Ok(()),
        count => Err(Failure::refused(
            format!("skipped {count} user(s) with several passwords in the file"),
            "delete each user's outdated lines, and run the command again",
        )),
    }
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
    fn a_user_with_different_hashes_gets_none_of_them() {
        let [old, new] = ["a", "b"].map(|letter| format!("$2y$05${}", letter.repeat(53)));
        let text = format!(
            "dup:{old}\n# note\nsame:{old}\ndup:{new}\nsame:{old}:again\nmd5:{old}\nmd5:$apr1$x$y\n"
        );
        let users = parse_users(&text);
        assert_eq!(
            Vec::from_iter(users.iter().map(|user| (&*user.name, &*user.state))),
            [
                ("dup", "skipped: lines 1, 4 have different hashes"),
                ("same", STATUS_NEW),
                ("md5", "skipped: lines 6, 7 have different hashes"),
            ]
        );
    }

    #[test]
    fn a_comment_field_is_not_part_of_the_hash() {
        let hash = format!("$2y$05${}", "a".repeat(53));
        let user = &parse_users(&format!("ann:{hash}:Ann Lee: platform team"))[0];
        assert_eq!((&user.hash, &*user.state), (&hash, STATUS_NEW));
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
