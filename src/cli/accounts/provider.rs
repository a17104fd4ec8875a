//! `roadstead sso`: manages the OIDC and LDAP identity providers used for single sign-on.
//!
//! `stay` is how long an account remains valid without a login. In a test result, `why` is the
//! error, or `None` if the test passed.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use crate::api::endpoints::{
    DeleteProvider, LimitAccount, ListProviders, PutProvider, TestProvider,
};
use crate::api::types::{
    AccountNetworks, ConsentQuery, LdapRequest, Provider, ProviderRequest, ProviderTest, Providers,
};
use crate::cli::accounts::ci::parse_claims;
use crate::cli::accounts::session::{Session, path_segment};
use crate::cli::connection::{Connection, optional_secret};
use crate::cli::output::Format;
use crate::cli::{input, output};
use crate::client::Failure;

const ADD_HELP: &str = "\
For OpenID Connect, first register Roadstead with the provider as a web application. Use this
redirect URI, which the command also prints:
  https://REGISTRY/console/sign-in/NAME/callback

Examples:
  roadstead sso add corp --issuer https://login.example.com/realms/acme --client-id registry \\
    --client-secret-stdin --group 'IT-Developers=devs' < secret.txt
  roadstead sso add corp --ldap ldaps://ldap.example.com --base ou=people,dc=example,dc=com \\
    --bind-dn cn=registry,dc=example,dc=com --bind-password-stdin < password.txt";

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Add or update an identity provider
    ///
    /// If the provider already exists, omitted options keep their current values.
    #[command(after_help = ADD_HELP)]
    Add {
        /// Provider name, used in the redirect URI
        name: String,
        #[command(flatten)]
        settings: Box<ProviderArgs>,
    },
    /// Limit all users of an identity provider to networks
    #[command(after_help = "Examples:\n  roadstead sso limit corp --from 10.0.0.0/8")]
    Limit {
        /// Provider name
        name: String,
        /// Allow use only from these networks, or from `any`
        #[arg(long, value_name = "CIDR,…", value_delimiter = ',', required = true)]
        from: Vec<String>,
    },
    /// List identity providers
    List,
    /// Test an identity provider and print the redirect URIs to register
    Test {
        /// Provider name
        name: String,
    },
    /// Remove an identity provider
    ///
    /// The provider's users lose access immediately, including through their access keys, unless they have a
    /// local password. Accounts that have already expired stay expired.
    Remove {
        /// Provider name
        name: String,
    },
}

#[derive(Debug, clap::Args)]
pub struct ProviderArgs {
    /// Set the issuer URL, as listed in the provider's /.well-known/openid-configuration
    #[arg(long, value_name = "URL")]
    issuer: Option<String>,
    /// Set the client ID that the provider assigned to this registry
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// Read the client secret from stdin (one line; follows the `--password-stdin` line if both are used)
    #[arg(long)]
    client_secret_stdin: bool,
    /// Use this client for `roadstead login`, if the web client cannot use the device flow; '' removes it
    #[arg(long, value_name = "ID")]
    cli_client_id: Option<String>,
    /// Read the secret of `--cli-client-id` from stdin (one line; follows the `--client-secret-stdin` line)
    #[arg(long)]
    cli_client_secret_stdin: bool,
    /// Set the display name on the login page [default: the provider name]
    #[arg(long, value_name = "TEXT")]
    title: Option<String>,
    /// Map a provider group (name or ID) to a registry group (repeatable; replaces all existing mappings; '' removes all)
    #[arg(long = "group", value_name = "PROVIDER_GROUP=GROUP")]
    groups: Vec<String>,
    /// Require this claim or LDAP attribute; * matches any text (repeatable; all must match; '' removes all)
    #[arg(long = "claim", value_name = "NAME=VALUE")]
    claims: Vec<String>,
    /// Expire an account and its access keys after this long without a login [default: 30d]
    #[arg(long, visible_alias = "max-inactivity", value_parser = output::duration, value_name = "TIME")]
    stay: Option<Duration>,
    /// Read the account name from this claim [default: preferred_username]
    #[arg(long, value_name = "CLAIM")]
    name_claim: Option<String>,
    /// Read the user's groups from this claim [default: groups]
    #[arg(long, value_name = "CLAIM")]
    groups_claim: Option<String>,
    /// Split a groups claim that is one string at this text ('' to stop) [default: the string is one group]
    #[arg(long, value_name = "TEXT")]
    groups_separator: Option<String>,
    /// Request these scopes (comma-separated) in addition to openid [default: profile,email]
    #[arg(long, value_delimiter = ',', value_name = "SCOPE")]
    scopes: Option<Vec<String>>,
    /// Verify the provider with these CA certificates (PEM) instead of the system trust store
    #[arg(long, value_name = "FILE")]
    provider_cacert: Option<PathBuf>,
    #[command(flatten)]
    directory: LdapArgs,
    /// Fetch groups from this URL when a user has too many to fit in a token [default: Microsoft Graph]
    #[arg(long, value_name = "URL", help_heading = None)]
    groups_url: Option<String>,
}

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "LDAP options (instead of OpenID Connect)")]
struct LdapArgs {
    /// Connect to these LDAP servers, as ldaps://HOST (comma-separated, tried in order)
    #[arg(long = "ldap", value_delimiter = ',', value_name = "URL")]
    urls: Option<Vec<String>>,
    /// Use STARTTLS for ldap://HOST connections
    #[arg(long, value_name = "BOOL")]
    start_tls: Option<bool>,
    /// Bind as this DN to search the directory [default: anonymous]
    #[arg(long, value_name = "DN")]
    bind_dn: Option<String>,
    /// Read the bind password from stdin (one line; follows the `--password-stdin` line if both are used)
    #[arg(long)]
    bind_password_stdin: bool,
    /// Search for users under this DN
    #[arg(long, visible_alias = "base-dn", value_name = "DN")]
    base: Option<String>,
    /// Find users with this filter; {} is the user name [default: (|(uid={})(sAMAccountName={}))]
    #[arg(long, value_name = "FILTER")]
    filter: Option<String>,
    /// Search for groups under this DN [default: the value of `--base`]
    #[arg(long, value_name = "DN")]
    group_base: Option<String>,
    /// Find a member's groups with this filter; {} is the member's DN and {name} is the user name [default:
    /// (|(member={})(uniqueMember={})(memberUid={name}))]
    #[arg(long, value_name = "FILTER")]
    group_filter: Option<String>,
}

impl LdapArgs {
    /// Builds the LDAP part of the request. Returns `None` if no LDAP option was given.
    fn into_request(self) -> Result<Option<LdapRequest>, Failure> {
        let request = LdapRequest {
            urls: self.urls,
            start_tls: self.start_tls,
            bind_dn: self.bind_dn,
            bind_password: optional_secret(
                self.bind_password_stdin,
                "the password for `--bind-dn`",
            )?,
            base: self.base,
            filter: self.filter,
            group_base: self.group_base,
            group_filter: self.group_filter,
        };
        Ok((request != LdapRequest::default()).then_some(request))
    }
}

/// Parses `--group PROVIDER_GROUP=GROUP` mappings.
///
/// Splits at the last `=`, because a provider group such as an LDAP DN can contain others.
fn parse_group_mappings(args: &[String]) -> Result<BTreeMap<String, Vec<String>>, Failure> {
    let mut groups: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for text in args {
        let Some((provider_group, registry_group)) = text.rsplit_once('=') else {
            let next_step = "use the form `--group IT-Developers=devs`";
            return Err(Failure::refused(
                format!("invalid group mapping {text:?}: expected PROVIDER_GROUP=GROUP"),
                next_step,
            ));
        };
        groups
            .entry(provider_group.to_owned())
            .or_default()
            .push(registry_group.to_owned());
    }
    Ok(groups)
}

impl ProviderArgs {
    /// Builds the API request, reading any secrets from stdin.
    ///
    /// An omitted option becomes `None`, which keeps the provider's current value.
    fn into_request(self) -> Result<ProviderRequest, Failure> {
        let secret = optional_secret(self.client_secret_stdin, "the client secret")?;
        let cli_secret = optional_secret(self.cli_client_secret_stdin, "the CLI client secret")?;
        let groups = match self.groups.as_slice() {
            [] => None,
            [only] if only.is_empty() => Some(BTreeMap::new()),
            mappings => Some(parse_group_mappings(mappings)?),
        };
        let claims = match self.claims.as_slice() {
            [] => None,
            [only] if only.is_empty() => Some(BTreeMap::new()),
            claims => Some(parse_claims(claims)?),
        };
        Ok(ProviderRequest {
            title: self.title,
            issuer: self.issuer,
            client_id: self.client_id,
            client_secret: secret,
            cli_client_id: self.cli_client_id,
            cli_client_secret: cli_secret,
            scopes: self.scopes,
            name_claim: self.name_claim,
            groups_claim: self.groups_claim,
            groups_separator: self.groups_separator,
            groups,
            claims,
            stay_seconds: self.stay.map(|stay| stay.as_secs()),
            ca: input::read_optional_ca(self.provider_cacert.as_deref())?,
            groups_url: self.groups_url,
            ldap: self.directory.into_request()?,
        })
    }
}

pub async fn run(command: Command, connection: Connection, format: Format) -> Result<(), Failure> {
    let session = Session::open(connection, format)?;
    match command {
        Command::Add { name, settings } => {
            let name = path_segment(&name)?;
            let body = settings.into_request()?;
            let list = session.send(ListProviders {}).await?;
            let before = list.providers.iter().find(|provider| provider.name == name);
            let request = PutProvider {
                name: name.clone(),
                body,
            };
            let added = session.send(request).await?.value;
            // The provider is saved even if it is unreachable, so a failed test is not an error.
            let test_result = session.send(TestProvider { name }).await.ok();
            session.show_with(&added, |added| match &test_result {
                Some(test_result) => {
                    render_added(added, test_result) + &render_effect(before, added)
                }
                None => format!("sign-in through {} is enabled\n", added.title),
            })
        }
        Command::Limit { name, from } => {
            let account = format!("provider:{}", path_segment(&name)?);
            let message = format!(
                "The users of {name} may now connect from: {}.",
                from.join(", ")
            );
            let request = LimitAccount {
                name: account,
                query: ConsentQuery { consent: false },
                body: AccountNetworks { from },
            };
            session.show(&session.send(request).await?.value, &message)
        }
        Command::List => {
            let list = session.send(ListProviders {}).await?;
            session.show_with(&list, |list| match list.providers.as_slice() {
                [] => "no identity providers, so users log in with passwords only; to add one, see `roadstead sso add --help`\n".to_owned(),
                _ => render(list),
            })
        }
        Command::Test { name } => {
            let name = path_segment(&name)?;
            let test_result = session.send(TestProvider { name }).await?;
            session.show_with(&test_result, render_test)?;
            match test_result.why {
                None => Ok(()),
                Some(reason) => Err(Failure::refused(
                    reason,
                    "check the provider's address and credentials; existing sessions are not affected",
                )),
            }
        }
        Command::Remove { name } => {
            let message = format!("Identity provider {name} was removed.");
            let name = path_segment(&name)?;
            session.change(DeleteProvider { name }, &message).await
        }
    }
}

fn render_added(added: &Provider, test_result: &ProviderTest) -> String {
    let mut text = format!("sign-in through {} is enabled\n", added.title);
    if let Some(reason) = &test_result.why {
        text += &format!("warning: sign-in is currently unavailable: {reason}\n");
    }
    text + &render_test(test_result)
}

/// Returns the undo command for a new provider, or a warning if an update expired its accounts.
fn render_effect(before: Option<&Provider>, after: &Provider) -> String {
    match before {
        None => format!("undo: roadstead sso remove {}\n", after.name),
        Some(before) if before.issuer != after.issuer => format!(
            "warning: the issuer changed from {} to {}, so its users' accounts without a local password have expired\n",
            before.issuer, after.issuer
        ),
        Some(_) => String::new(),
    }
}

fn render_test(test_result: &ProviderTest) -> String {
    let mut text = match test_result.why {
        None => format!("{} is reachable\n", test_result.name),
        Some(_) => String::new(),
    };
    for group in &test_result.ambiguous_groups {
        text.push_str(&format!(
            "warning: several LDAP groups are named {group:?}, so this mapping grants nothing; map the group by its DN\n"
        ));
    }
    for callback in &test_result.callbacks {
        text += &format!("register this redirect URI with the provider: {callback}\n");
    }
    if test_result.has_device_flow {
        let name = &test_result.name;
        text += &format!("to sign in from the command line: roadstead login --provider {name}\n");
    }
    text
}

fn render(Providers { providers, from }: &Providers) -> String {
    let mappings = |provider: &Provider| {
        let groups = provider.groups.iter();
        let groups = groups.map(|(from, to)| format!("{from}={}", to.join(",")));
        Some(groups.collect::<Vec<_>>().join(" ")).filter(|text| !text.is_empty())
    };
    let days = |provider: &Provider| format!("{} d", provider.stay_seconds.div_ceil(86_400));
    output::Columns::of(providers)
        .column("NAME", |provider| &provider.name)
        .column("ISSUER", |provider| &provider.issuer)
        // `people` is the number of accounts that are linked to the provider.
        .column("USERS", |provider| provider.people)
        .column("MAX INACTIVITY", days)
        .optional("FROM", |provider| {
            from.get(&provider.name).map(|rule| rule.join(","))
        })
        .optional("GROUPS", mappings)
        .render()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_undo_only_for_new_provider() {
        let provider = |issuer: &str| -> Provider {
            let provider = serde_json::json!({
                "name": "corp", "title": "corp", "issuer": issuer, "client_id": "", "has_secret": false,
                "scopes": [], "name_claim": "", "groups_claim": "", "groups": {}, "claims": {},
                "stay_seconds": 1, "has_ca": false, "people": 1,
            });
            serde_json::from_value(provider).unwrap()
        };
        let (oidc, ldap) = (provider("https://login.example.com"), provider("ldap:corp"));
        assert!(render_effect(None, &oidc).contains("sso remove corp"));
        assert_eq!(render_effect(Some(&oidc), &oidc), "");
        assert!(render_effect(Some(&oidc), &ldap).starts_with("warning: the issuer changed"));
    }

    #[test]
    fn empty_group_option_removes_all_mappings() {
        let command = <ProviderArgs as clap::Args>::augment_args(clap::Command::new("add"));
        let matches = command.get_matches_from(["add", "--group", ""]);
        let settings = <ProviderArgs as clap::FromArgMatches>::from_arg_matches(&matches).unwrap();
        assert_eq!(
            settings.into_request().unwrap().groups,
            Some(BTreeMap::new())
        );
    }

    #[test]
    fn provider_group_may_contain_equals_sign() {
        let args = ["CN=Dev,OU=IT=devs", "4f3c=devs", "4f3c=ops"].map(str::to_owned);
        let found = parse_group_mappings(&args).unwrap();
        assert_eq!(found["CN=Dev,OU=IT"], ["devs"]);
        assert_eq!(found["4f3c"], ["devs", "ops"]);
        assert!(parse_group_mappings(&["devs".to_owned()]).is_err());
    }
}
