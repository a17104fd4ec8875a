//! Validates the settings of a replication rule, and builds the transfer that they describe.
//!
//! Invariant: both sides of a rule are registries. No setting is ever used as a local path.

use std::sync::Arc;

use croner::Cron;
use croner::parser::CronParser;
use jiff::Timestamp;
use jiff::tz::TimeZone;

use crate::blobs::aws_credentials;
use crate::model::oci::RepositoryName;
use crate::model::proto::state::v1::ReplicationSettings;
use crate::model::upstream::EcrApi;
use crate::model::upstream::parse_address;
use crate::net::remote::{Ecr, Login, Remote};
use crate::transfer::attributes::{AttributeFilter, parse_label, parse_platform};
use crate::transfer::counts::Counts;
use crate::transfer::filters::parse_filters;
use crate::transfer::reference::{Aliases, ImagePath, full_image_name};
use crate::transfer::run::Transfer;
use crate::transfer::selector::{ImageSelector, NameFilter, Rule};
use crate::transfer::source::Source;
use crate::transfer::target::Target;

/// Parses a cron expression that has a future occurrence.
pub fn parse_cron(text: &str) -> Result<Box<Cron>, String> {
    // Harbor and regsync accept `0/15` as `*/15`.
    let parser = CronParser::builder().sloppy_ranges(true).build();
    let schedule = parser.parse(text).map_err(|error| error.to_string())?;
    let now = Timestamp::now().to_zoned_datetime(TimeZone::UTC);
    match schedule.find_next_occurrence(&now, false) {
        Ok(_) => Ok(Box::new(schedule)),
        Err(_) => Err("the schedule matches no future time".to_owned()),
    }
}

/// Splits `[SCHEME://]HOST[:PORT][/PATH]` into the registry's base URL and the path. The default
/// scheme is HTTPS. Errors do not quote `text`, which may contain a password.
pub fn parse_remote(text: &str) -> Result<(String, String), String> {
    let text = text.trim();
    let (scheme, rest) = text.split_once("://").unwrap_or(("https", text));
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    let is_host = text.contains("://")
        || host == "localhost"
        || host.contains(['.', ':']) && !host.ends_with(".tar");
    match parse_address(&format!("{scheme}://{host}")) {
        Ok((address, _)) if is_host && !host.starts_with('.') => {
            Ok((address, path.trim_matches('/').to_owned()))
        }
        _ if host.contains('@') => {
            Err("the remote must not contain credentials; set the user and password".to_owned())
        }
        _ => Err(
            "the remote must be a registry, such as old.example.com or http://HOST:PORT/PATH; \
             a rule cannot use directories, archives, buckets or sync lists"
                .to_owned(),
        ),
    }
}

/// Parses each of `texts`. An error names the `setting` and the text.
fn parse_each<T, E: std::fmt::Display>(
    setting: &str,
    texts: &[String],
    parse: impl Fn(&str) -> Result<T, E>,
) -> Result<Vec<T>, String> {
    let parse = |text: &String| {
        parse(text.as_str()).map_err(|error| format!("invalid {setting} {text:?}: {error}"))
    };
    texts.iter().map(parse).collect()
}

/// Returns the API that renews the rule's passwords, if its remote is in ECR. The user `AWS` has a
/// fixed password, any other user is an access key, and no user stands for the node's identity.
fn ecr_api(settings: &ReplicationSettings) -> Option<EcrApi> {
    EcrApi::of_registry(&settings.address).filter(|_| settings.user != "AWS")
}

fn connect(settings: &ReplicationSettings) -> Result<Remote, String> {
    let stored =
        (!settings.user.is_empty()).then_some((settings.user.as_str(), settings.password.as_str()));
    let remote = |login| {
        Remote::new(&settings.address, login, &settings.ca)
            .map_err(|error| format!("invalid address or CA: {error}"))
    };
    let Some(api) = ecr_api(settings) else {
        return remote(stored.map(|(user, password)| Login::Password {
            user: user.to_owned(),
            password: password.into(),
        }));
    };
    let credentials = aws_credentials(&api.region, stored);
    let credentials =
        credentials.map_err(|error| format!("invalid AWS configuration on this node: {error}"))?;
    let ecr = Ecr::new(&api.endpoint, &api.region, credentials);
    Ok(remote(None)?.with_ecr(ecr.map_err(|error| error.to_string())?))
}

/// A replication rule with valid settings and a client for its remote registry.
pub struct StoredRule<'a> {
    settings: &'a ReplicationSettings,
    remote: Remote,
    selector: ImageSelector,
    aliases: Aliases,
}

impl<'a> StoredRule<'a> {
    /// Validates `settings` without contacting the remote registry.
    pub fn new(settings: &'a ReplicationSettings) -> Result<StoredRule<'a>, String> {
        if settings.overwrite && settings.only_new {
            return Err("`overwrite` and `only_new` cannot be combined".to_owned());
        }
        if settings.user.is_empty() != settings.password.is_empty() {
            return Err("the user and the password must be set together".to_owned());
        }
        if !settings.cron.is_empty() {
            parse_cron(&settings.cron)
                .map_err(|error| format!("invalid cron schedule: {error}"))?;
        }
        let (rule, aliases) = base_rule(settings)?;
        let selector = ImageSelector {
            rules: vec![rule],
            only: parse_each("filter", &settings.only, parse_filters)?.concat(),
            except: parse_each("filter", &settings.except, parse_filters)?.concat(),
            traits: AttributeFilter {
                labels: parse_each("label", &settings.labels, parse_label)?,
                platforms: parse_each("platform", &settings.platforms, parse_platform)?,
            },
            flatten: settings.flatten as usize,
        };
        for (setting, texts, rules) in [
            ("only", &settings.only, &selector.only),
            ("except", &settings.except, &selector.except),
        ] {
            if rules.is_empty() && !texts.is_empty() {
                return Err(format!(
                    "`{setting}` contains only empty patterns; set one, or omit it"
                ));
            }
        }
        if !settings.ca.is_empty() && !settings.ca.contains("-----BEGIN CERTIFICATE-----") {
            return Err("the CA must be one or more certificates in PEM format".to_owned());
        }
        let remote = connect(settings)?;
        Ok(StoredRule {
            settings,
            remote,
            selector,
            aliases,
        })
    }

    /// Runs the rule once between its remote registry and `cluster`.
    pub async fn run(self, cluster: Remote, counts: &Arc<Counts>) -> Result<(), String> {
        let (source, target) = if self.settings.is_export {
            (cluster, self.remote.for_push(true))
        } else {
            (self.remote, cluster)
        };
        let source = Source::registry(vec![source]).with_aliases(self.aliases);
        let (target, only) = (Target::registry(vec![target]), self.selector.only.clone());
        let mut transfer = Transfer::new(source, target, self.selector, counts.clone())
            .overwriting(self.settings.overwrite)
            .only_adding(self.settings.only_new)
            .with_rate_limit(self.settings.bytes_per_second)
            .on_admin_socket(true);
        transfer.copier.is_scheduled = true;
        transfer.run().await.map_err(|error| error.to_string())?;
        counts.report_unmatched(&only);
        Ok(())
    }
}

/// Returns the source images before filtering, with the prefix that they get at the target.
fn base_rule(settings: &ReplicationSettings) -> Result<(Rule, Aliases), String> {
    let (path, is_export) = (&settings.path, settings.is_export);
    if is_export && !settings.prefix.is_empty() {
        return Err(
            "`prefix` applies only to imports; append the target prefix to the remote".to_owned(),
        );
    }
    let prefix = if is_export { path } else { &settings.prefix };
    if !prefix.is_empty() {
        let parsed = prefix.parse::<RepositoryName>();
        parsed.map_err(|error| format!("invalid prefix: {error}"))?;
    }
    let repositories = &settings.repositories;
    parse_each("repository", repositories, str::parse::<RepositoryName>)?;
    let mut rule = Rule {
        repositories: NameFilter::exactly(repositories.clone()),
        prefix: prefix.clone(),
        ..Rule::default()
    };
    if is_export || path.is_empty() {
        return Ok((rule, Aliases::new()));
    }
    if !repositories.is_empty() {
        return Err("`repositories` cannot be combined with a repository in the remote".to_owned());
    }
    let image: ImagePath = full_image_name(&settings.address, path).parse()?;
    rule.repositories = NameFilter::exactly([image.repository.clone()]);
    rule.tags = NameFilter::exactly(image.stored_as());
    Ok((rule, image.aliases()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::model::upstream::DOCKER_HUB_ADDRESS;

    #[test]
    fn remote_is_always_a_registry() {
        for (text, address, path) in [
            ("Old.example.com/", "https://old.example.com", ""),
            ("http://old:5000/a/b:V1", "http://old:5000", "a/b:V1"),
            ("docker.io/nginx", DOCKER_HUB_ADDRESS, "nginx"),
        ] {
            let expected = (address.to_owned(), path.to_owned());
            assert_eq!(parse_remote(text), Ok(expected), "{text}");
        }
        let invalid = "/var/lib ./images ../images images images.tar file:///etc s3://bucket/a \
                       https://ann:secret@old.example.com";
        for text in invalid.split(' ').chain([""]) {
            let error = parse_remote(text).unwrap_err();
            assert!(!error.contains("secret"), "{text}");
        }
    }

    #[test]
    fn rejects_empty_filters() {
        let valid = ReplicationSettings {
            address: "http://127.0.0.1:1".to_owned(),
            ..ReplicationSettings::default()
        };
        for filter in 0..5 {
            let mut settings = valid.clone();
            let lists = [
                &mut settings.only,
                &mut settings.except,
                &mut settings.labels,
                &mut settings.platforms,
                &mut settings.repositories,
            ];
            lists.into_iter().nth(filter).unwrap().push(String::new());
            let error = StoredRule::new(&settings).err().unwrap_or_default();
            assert!(
                error.contains("empty patterns") || error.contains(r#""""#),
                "{filter}: {error}"
            );
        }
    }

    #[test]
    fn maps_names_like_the_commands() {
        let target = |path: &str, prefix: &str, is_export, repository, tag| {
            let settings = ReplicationSettings {
                address: DOCKER_HUB_ADDRESS.to_owned(),
                path: path.to_owned(),
                prefix: prefix.to_owned(),
                is_export,
                ..ReplicationSettings::default()
            };
            let selector = ImageSelector::from(vec![base_rule(&settings).unwrap().0]);
            selector.target_repository(repository, tag)
        };
        let imported = target("nginx:1", "hub", false, "library/nginx", "1");
        assert_eq!(imported.as_deref(), Some("hub/library/nginx"));
        assert_eq!(target("nginx:1", "", false, "library/nginx", "2"), None);
        let exported = target("acme", "", true, "app", "1");
        assert_eq!(exported.as_deref(), Some("acme/app"));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn parsed_remote_parses_to_itself(text in "(https?://|file://)?[a./]{0,4}(:80)?(/[a:@é/]{0,5})?") {
            if let Ok((address, path)) = parse_remote(&text) {
                prop_assert!(address.starts_with("http"));
                prop_assert_eq!(parse_remote(&format!("{address}/{path}")), Ok((address, path)));
            }
        }
    }

    #[test]
    fn renews_passwords_only_for_ecr_without_a_fixed_one() {
        let ecr = "https://123456789012.dkr.ecr.eu-west-1.amazonaws.com";
        for (address, user, renews) in [
            (ecr, "", true),
            (ecr, "AKIAEXAMPLE", true),
            (ecr, "AWS", false),
            ("https://registry.example.com", "", false),
        ] {
            let settings = ReplicationSettings {
                address: address.to_owned(),
                user: user.to_owned(),
                ..Default::default()
            };
            assert_eq!(ecr_api(&settings).is_some(), renews, "{address} {user}");
        }
    }
}
