//! The part `extensions.sync` of zot's configuration.

use super::order::{Order, certificates, in_line, join, parse, regex};
use crate::transfer::choice::{Names, Pattern, Rule};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_saphyr::Spanned;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

#[derive(Deserialize)]
struct Config<R> {
    extensions: Extensions<R>,
}

#[derive(Deserialize)]
struct Extensions<R> {
    sync: Sync<R>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[allow(dead_code, reason = "what is ignored is taken, and changes nothing")]
struct Sync<R> {
    enable: Option<IgnoredAny>,
    credentials_file: Option<PathBuf>,
    download_dir: Option<IgnoredAny>,
    registries: Vec<R>,
}

/// The keys of a `Registry`. Others are named and not refused: most say when and how fast it is asked.
const READ: [&str; 6] = [
    "urls",
    "URLs",
    "content",
    "certDir",
    "platforms",
    "onlySigned",
];

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Registry {
    #[serde(alias = "URLs")]
    urls: Vec<String>,
    #[serde(default)]
    content: Vec<Spanned<Content>>,
    cert_dir: Option<PathBuf>,
    platforms: Option<Vec<String>>,
    only_signed: Option<bool>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Content {
    prefix: String,
    tags: Option<Tags>,
    #[serde(default)]
    destination: String,
    #[serde(default)]
    strip_prefix: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Tags {
    regex: Option<String>,
    exclude_regex: Option<String>,
    semver: Option<bool>,
}

#[derive(Deserialize)]
struct Login {
    username: String,
    password: String,
}

/// `a/*` is one part of a name, `a/**` any number of them.
fn glob(text: &str) -> Result<Pattern, String> {
    let mut pattern = regex::escape(text.trim_matches('/'));
    for (from, to) in [
        (r"/\*\*", "(/.*)?"),
        (r"\*\*", ".*"),
        (r"\*", "[^/]*"),
        (r"\?", "[^/]"),
    ] {
        pattern = pattern.replace(from, to);
    }
    Ok(Pattern::Regex(regex(&format!("^{pattern}$"))?))
}

impl Content {
    fn rule(&self, before: &str) -> Result<Rule, String> {
        let tags = self.tags.as_ref();
        let patterns = |text: Option<&String>| {
            let patterns = text.map(|text| regex(text).map(Pattern::Regex));
            patterns.into_iter().collect::<Result<Vec<_>, _>>()
        };
        let is_version = tags.and_then(|tags| tags.semver) == Some(true);
        Ok(Rule {
            repositories: Names {
                these: vec![glob(&self.prefix)?],
                without: Vec::new(),
            },
            tags: Names {
                these: patterns(tags.and_then(|tags| tags.regex.as_ref()))?,
                without: patterns(tags.and_then(|tags| tags.exclude_regex.as_ref()))?,
            },
            versions: is_version.then(Vec::new),
            strip: match self.strip_prefix {
                true => self.prefix.trim_matches(['/', '*']).to_owned(),
                false => String::new(),
            },
            prefix: join(before, &self.destination),
        })
    }
}

pub(super) fn orders(text: &str, dir: &Path, prefix: &str) -> Result<Vec<Order>, String> {
    let sync = parse::<Config<Spanned<Registry>>>(text)?.extensions.sync;
    let keys: Config<BTreeMap<String, Spanned<IgnoredAny>>> = parse(text)?;
    let mut logins: BTreeMap<String, Login> = match &sync.credentials_file {
        None => BTreeMap::new(),
        Some(file) => {
            let file = dir.join(file);
            let text = std::fs::read_to_string(&file);
            let text = text.map_err(|error| format!("{}: {error}", file.display()))?;
            parse(&text)?
        }
    };
    let mut orders = Vec::new();
    for (registry, keys) in sync
        .registries
        .into_iter()
        .zip(keys.extensions.sync.registries)
    {
        let (wrong, registry) = (in_line(&registry), registry.value);
        let unread = keys.iter().filter(|(key, _)| !READ.contains(&key.as_str()));
        let unread =
            unread.map(|(key, value)| in_line(value)(format!("{key:?} has no effect here")));
        // The others have the same images.
        let url = registry
            .urls
            .first()
            .ok_or_else(|| wrong("a registry has no urls".to_owned()))?;
        if registry
            .platforms
            .is_some_and(|platforms| !platforms.is_empty())
        {
            return Err(wrong(format!(
                "{url}: platforms are not chosen here: all of an image come"
            )));
        }
        if registry.only_signed == Some(true) {
            return Err(wrong(format!(
                "{url}: onlySigned is a policy here: signed-by, of an upstream"
            )));
        }
        let rules: Result<Vec<Rule>, String> = registry
            .content
            .iter()
            .map(|content| content.value.rule(prefix).map_err(in_line(content)))
            .collect();
        let mut rules = rules?;
        if rules.is_empty() {
            rules.push(Rule {
                prefix: prefix.to_owned(),
                ..Rule::default()
            });
        }
        let host = url.split_once("://").map_or(url.as_str(), |(_, host)| host);
        let login = logins.remove(host.trim_end_matches('/'));
        orders.push(Order {
            registry: url.clone(),
            login: login.map(|login| (login.username, login.password.into())),
            ca: match &registry.cert_dir {
                Some(dir) => certificates(dir)?,
                None => String::new(),
            },
            choice: rules.into(),
            unread: unread.collect(),
        });
    }
    Ok(orders)
}
