//! Request and output helpers shared by the account commands.
//!
//! The server validates names, grants and permissions. The client only checks that a name is safe
//! to use in a URL path.
//!
//! A grant gives permissions on the repositories that match a pattern, as in `acme/*:pull,push`.
//! `Made` is the API's response to an account change: the name, and any generated secret.

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::api::endpoints::{
    CreateAccount, DeleteAccount, GetAccount, GrantToAccount, GrantToGroup, LimitAccount,
    ListAccounts, RevokeFromAccount, RevokeFromGroup, RotateSecret,
};
use crate::api::types::{
    self, Account, AccountNetworks, Accounts, ConsentQuery, GrantOf, Made, NewAccount,
    RevocationQuery, Rotation,
};
use crate::cli::accounts::arguments::{GrantArgs, LimitArgs, NewAccountArgs, RotateArgs};
use crate::cli::connection::{Connection, docker_config};
use crate::cli::login::grants;
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::{Client, Failure};
use crate::model::access::{Grant, Rights};
use crate::model::endpoint::Endpoint;
use crate::util::clock::wall_ms;

/// The output of a list command that has no rows.
pub const EMPTY_LIST: &str = "No entries found.\n";

/// The kind of owner of a grant.
#[derive(Clone, Copy)]
pub enum Grantee {
    Account,
    Group,
}

/// An admin API client and the output format of the current command.
pub struct Session {
    connection: Connection,
    client: Client,
    format: Format,
}

impl Session {
    pub fn open(connection: Connection, format: Format) -> Result<Session, Failure> {
        Ok(Session {
            client: connection.clone().open()?,
            connection,
            format,
        })
    }

    pub async fn send<E>(&self, request: E) -> Result<E::Response, Failure>
    where
        E: Endpoint<Response: DeserializeOwned>,
    {
        self.client.send(request).await
    }

    /// Sends `request`, and prints `message` if it succeeds.
    pub async fn change<E>(&self, request: E, message: &str) -> Result<(), Failure>
    where
        E: Endpoint<Response: DeserializeOwned + Serialize>,
    {
        self.show(&self.send(request).await?, message)
    }

    /// Prints the response in JSON mode, and `message` otherwise.
    pub fn show(&self, response: &impl Serialize, message: &str) -> Result<(), Failure> {
        self.format.show(response, |_| format!("{message}\n"))
    }

    /// Prints the response in JSON mode, and the text produced by `render` otherwise.
    pub fn show_with<T: Serialize>(
        &self,
        response: &T,
        render: impl FnOnce(&T) -> String,
    ) -> Result<(), Failure> {
        self.format.show(response, render)
    }

    /// Awaits a request that generates a secret, and prints the secret, which is shown only once.
    ///
    /// If `docker_config` is set, prints only a Docker `config.json`, so that stdout can be
    /// redirected to a file.
    async fn issue_secret(
        &self,
        request: impl Future<Output = Result<Made, Failure>>,
        docker_config: bool,
    ) -> Result<(), Failure> {
        let registries = docker_config.then(|| self.connection.registries());
        let registries = registries.transpose()?;
        let response = request.await?;
        let secret = response.secret.clone().unwrap_or_default();
        if let Some(registries) = registries {
            let config = docker_config::build_config(&registries, &response.name, &secret.into());
            return output::json(&config);
        }
        let message = format!(
            "name    {}\nsecret  {secret}\n\nThe secret will not be shown again. Use it as the password for `docker login -u {}`,\nor pass it to roadstead with `--token`.",
            response.name, response.name
        );
        self.show(&response, &message)
    }

    /// Creates an account that has no generated secret, and prints `message`.
    pub async fn add(&self, name: &str, body: NewAccount, message: &str) -> Result<(), Failure> {
        let lifetime = body.expires_in_seconds.map(Duration::from_secs);
        let request = CreateAccount {
            name: path_segment(name)?,
            body,
        };
        self.show(&self.send(request).await?.made, message)?;
        self.format.note_expiry(name, lifetime);
        Ok(())
    }

    /// Creates a robot account or access key, and prints its secret.
    pub async fn add_with_secret(
        &self,
        name: &str,
        body: NewAccount,
        docker_config: bool,
    ) -> Result<(), Failure> {
        let lifetime = body.expires_in_seconds.map(Duration::from_secs);
        let request = CreateAccount {
            name: path_segment(name)?,
            body,
        };
        let made = async { Ok(self.send(request).await?.made) };
        self.issue_secret(made, docker_config).await?;
        self.format.note_expiry(name, lifetime);
        Ok(())
    }

    /// Replaces the secret of a robot account or access key, and prints the new one.
    pub async fn rotate(&self, kind: &str, args: &RotateArgs) -> Result<(), Failure> {
        self.check_kind(kind, &args.name, "rotate").await?;
        let body = Rotation {
            keep_old_seconds: seconds(args.keep_old),
            expires_in_seconds: seconds(args.expires),
            no_expiry: args.no_expiry,
        };
        let name = path_segment(&args.name)?;
        self.issue_secret(self.send(RotateSecret { name, body }), args.docker_config)
            .await?;
        match args.keep_old.filter(|it| !it.is_zero()) {
            None => self.format.note("the old secret no longer works"),
            lifetime => self.format.note_expiry("the old secret", lifetime),
        }
        self.format.note_expiry(&args.name, args.expires);
        Ok(())
    }

    /// Replaces the networks from which an account may be used.
    pub async fn limit(
        &self,
        LimitArgs {
            name,
            from,
            consent,
        }: LimitArgs,
    ) -> Result<(), Failure> {
        let message = match from.join(", ").as_str() {
            "any" => format!("Removed the network limit of {name}."),
            networks => format!("{name} can now be used only from {networks}."),
        };
        let name = path_segment(&name)?;
        let before = self.client.find(GetAccount { name: name.clone() }).await?;
        let before = before
            .map(|it| it.from)
            .filter(|it| !it.is_empty() && *it != from);
        let request = LimitAccount {
            name,
            query: ConsentQuery { consent },
            body: AccountNetworks { from },
        };
        self.show(&self.send(request).await?.value, &message)?;
        if let Some(before) = before {
            self.format
                .note(&format!("this replaces the limit to {}", before.join(", ")));
        }
        Ok(())
    }

    /// Refuses to run the subcommand `verb` on an account of another kind than `kind`. All kinds share
    /// one namespace, and one set of routes.
    async fn check_kind(&self, kind: &str, name: &str, verb: &str) -> Result<(), Failure> {
        match self
            .send(GetAccount {
                name: path_segment(name)?,
            })
            .await
        {
            Ok(found) if found.kind != kind => {
                let (expected, own_command) = noun_and_command(kind);
                let (actual, command) = noun_and_command(&found.kind);
                let mut next_step = format!("check the name with `roadstead {own_command} list`");
                // Users and CI identities have no secret to rotate.
                if verb == "remove" || matches!(command, "robot" | "access-key") {
                    next_step += &format!(", or use `roadstead {command} {verb}`");
                }
                Err(Failure::refused(
                    format!("{name} is not {expected}, and was not changed: {name} is {actual}"),
                    next_step,
                ))
            }
            Err(failure) if failure.is_transient() => Err(failure),
            _ => Ok(()),
        }
    }

    /// Deletes an account of the given `kind`, and prints its name followed by `message`.
    pub async fn remove(&self, kind: &str, name: &str, message: &str) -> Result<(), Failure> {
        self.check_kind(kind, name, "remove").await?;
        let request = DeleteAccount {
            name: path_segment(name)?,
        };
        self.change(request, &format!("{name} {message}.")).await
    }

    /// Adds a grant to an account or group that has the grants `before`.
    pub async fn grant(
        &self,
        grantee: Grantee,
        grant: &GrantArgs,
        before: &[types::Grant],
    ) -> Result<(), Failure> {
        let body = GrantOf {
            grant: grant.grant.clone(),
            expires_in_seconds: seconds(grant.expires),
        };
        let name = path_segment(&grant.name)?;
        let query = ConsentQuery {
            consent: grant.consent,
        };
        let mut message = format!("Granted {} to {}", grant.grant, grant.name);
        message.extend(
            grant
                .expires
                .map(|it| format!(", until {}", output::date_after(it))),
        );
        let replaced = replacement(before, &grant.grant);
        message.extend(
            replaced
                .iter()
                .map(|(old, _)| format!(". It replaces {old}")),
        );
        let changed = match grantee {
            Grantee::Account => self.send(GrantToAccount { name, query, body }).await?,
            Grantee::Group => self.send(GrantToGroup { name, query, body }).await?,
        };
        self.show(&changed, &(message + "."))?;
        if let Some((_, Some(loss))) = replaced {
            output::eprint(&format!("warning: {loss}\n"));
        }
        Ok(())
    }

    /// Adds a grant to an account.
    pub async fn grant_to_account(&self, grant: &GrantArgs) -> Result<(), Failure> {
        let name = path_segment(&grant.name)?;
        // The change itself reports an unknown account.
        let before = self.client.find(GetAccount { name }).await?;
        let before = before.map(|it| it.grants).unwrap_or_default();
        self.grant(Grantee::Account, grant, &before).await
    }

    /// Removes the grant for `pattern` from an account or group.
    pub async fn revoke(&self, grantee: Grantee, name: &str, pattern: &str) -> Result<(), Failure> {
        let name = path_segment(name)?;
        if let Some((pattern, _)) = pattern.split_once(':') {
            return Err(Failure::refused(
                "a grant is removed as a whole, by its pattern",
                format!(
                    "to keep some permissions, run `grant` with only those, which replaces the \
                     grant; to remove all of them, pass only {pattern:?}"
                ),
            ));
        }
        let query = RevocationQuery {
            pattern: pattern.to_owned(),
        };
        let message = format!("Removed the grant for {pattern} from {name}.");
        match grantee {
            Grantee::Account => {
                self.change(RevokeFromAccount { name, query }, &message)
                    .await
            }
            Grantee::Group => self.change(RevokeFromGroup { name, query }, &message).await,
        }
    }

    /// Removes a grant from a user, and names the groups that may still give the same access.
    pub async fn revoke_from_user(&self, name: &str, pattern: &str) -> Result<(), Failure> {
        let request = GetAccount {
            name: path_segment(name)?,
        };
        // A failed lookup must not prevent the revocation.
        let user = self.client.find(request).await;
        let revoked = self.revoke(Grantee::Account, name, pattern).await;
        if let Ok(Some(account)) = user
            && !account.groups.is_empty()
            && self.format == Format::Table
        {
            output::eprint(&format!(
                "note: {name} still has the grants of the group(s) {}; see `roadstead group list`\n",
                account.groups.join(", ")
            ));
        }
        revoked
    }

    /// Prints the accounts of one kind: `user`, `token` (robot account), `key` (access key) or `ci`
    /// (CI identity).
    pub async fn list(&self, kind: &str) -> Result<(), Failure> {
        let mut list = self.send(ListAccounts {}).await?;
        list.accounts.retain(|row| row.kind == kind);
        self.format.show(&list, |list| render(list, kind))
    }
}

/// Returns the grant among `before` that the grant `text` replaces, and a warning if permissions are lost.
fn replacement(before: &[types::Grant], text: &str) -> Option<(String, Option<String>)> {
    let new: Grant = text.parse().ok()?;
    let old = before
        .iter()
        .find(|it| it.pattern == new.pattern.to_string())?;
    let rights: Rights = old.rights.join(",").parse().ok()?;
    let was_valid = old.expires_at_ms.is_none_or(|at_ms| at_ms > wall_ms());
    let loss = new.replacement_warning(rights).filter(|_| was_valid);
    Some((grants(std::slice::from_ref(old)), loss))
}

/// Returns the term for a kind of account, and the command that manages it.
fn noun_and_command(kind: &str) -> (&'static str, &'static str) {
    match kind {
        "user" => ("a user", "user"),
        "key" => ("an access key", "access-key"),
        "ci" => ("a CI identity", "ci"),
        _ => ("a robot account", "robot"),
    }
}

fn render(list: &Accounts, kind: &str) -> String {
    if list.accounts.is_empty() {
        return EMPTY_LIST.to_owned();
    }
    let detail_header = match kind {
        "user" => "GROUPS",
        "key" => "OWNER",
        "ci" => "ISSUER",
        _ => "SECRETS",
    };
    let detail = |account: &Account| match kind {
        "user" => account.groups.join(" "),
        "key" => account.owner.clone().unwrap_or_default(),
        "ci" => account
            .ci
            .as_ref()
            .map_or(String::new(), |ci| ci.issuer.clone()),
        _ => account.secrets.to_string(),
    };
    let granted = |account: &Account| {
        if account.kind == "key" && account.grants.is_empty() {
            "same as owner".to_owned()
        } else {
            grants(&account.grants)
        }
    };
    let time = |at_ms: Option<u64>| at_ms.map_or("never".to_owned(), output::time);
    let mut table = output::Columns::of(&list.accounts)
        .column("NAME", |row| &row.name)
        .column("GRANTS", granted)
        .column(detail_header, detail)
        .column("EXPIRES", |row| match row.expires_at_ms {
            Some(at_ms) if at_ms <= wall_ms() => format!("{} (expired)", output::time(at_ms)),
            at_ms => time(at_ms),
        })
        .column("LAST USED", |row| time(row.used_at_ms));
    if list
        .accounts
        .iter()
        .any(|row| row.session_seconds.is_some())
    {
        table = table.optional("SESSION", |row| {
            row.session_seconds.map(output::approximate_duration)
        });
    }
    if list.accounts.iter().all(|row| row.from.is_empty()) {
        return table.render();
    }
    let networks = |row: &Account| (!row.from.is_empty()).then(|| row.from.join(","));
    table.optional("FROM", networks).render()
}

fn seconds(time: Option<Duration>) -> Option<u64> {
    time.map(|time| time.as_secs())
}

/// Returns a grant that never expires.
pub fn permanent_grant(grant: String) -> GrantOf {
    GrantOf {
        grant,
        expires_in_seconds: None,
    }
}

/// Builds the request that creates an account of the given kind, with the other fields of `rest`.
pub fn new_account(kind: &str, args: NewAccountArgs, rest: NewAccount) -> NewAccount {
    NewAccount {
        kind: kind.to_owned(),
        grants: args.grants.into_iter().map(permanent_grant).collect(),
        expires_in_seconds: seconds(args.expires),
        from: args.from,
        ..rest
    }
}

/// Checks that `name` is safe to use as a URL path segment, and returns it.
pub fn path_segment(name: &str) -> Result<String, Failure> {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"._@+-$".contains(&b);
    if !name.is_empty() && name.bytes().all(is_allowed) {
        Ok(name.to_owned())
    } else {
        Err(Failure::refused(
            format!("invalid name {name:?}"),
            "use only a-z, A-Z, 0-9 and . _ @ + - $",
        ))
    }
}
