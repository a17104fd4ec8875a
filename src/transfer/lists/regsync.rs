//! regsync: from where to where, for images, repositories and registries.

use super::order::{Order, in_line, join, regex, versions};
use crate::transfer::choice::{Names, Pattern, Rule};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_saphyr::Spanned;
use std::collections::BTreeMap;

/// What is ignored changes nothing of what is to come: when it runs, and how hard it may ask.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[allow(dead_code, reason = "what is ignored is taken, and changes nothing")]
pub(super) struct Config {
    version: Option<Spanned<u32>>,
    #[serde(default)]
    creds: Vec<Spanned<Host>>,
    #[serde(default)]
    defaults: Defaults,
    sync: Vec<Spanned<Sync>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
#[allow(dead_code, reason = "what is ignored is taken, and changes nothing")]
struct Defaults {
    interval: IgnoredAny,
    schedule: IgnoredAny,
    ratelimit: IgnoredAny,
    parallel: IgnoredAny,
    digest_tags: IgnoredAny,
    referrers: IgnoredAny,
    fast_check: IgnoredAny,
    force_recursive: IgnoredAny,
    media_types: IgnoredAny,
    blob_limit: IgnoredAny,
    cache_count: IgnoredAny,
    cache_time: IgnoredAny,
    skip_docker_config: IgnoredAny,
    user_agent: IgnoredAny,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
#[allow(dead_code, reason = "what is ignored is taken, and changes nothing")]
struct Host {
    registry: String,
    hostname: String,
    user: String,
    pass: String,
    tls: String,
    regcert: String,
    repo_auth: IgnoredAny,
    req_per_sec: IgnoredAny,
    req_concurrent: IgnoredAny,
    blob_chunk: IgnoredAny,
    blob_max: IgnoredAny,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
#[allow(dead_code, reason = "what is ignored is taken, and changes nothing")]
struct Sync {
    source: String,
    target: String,
    r#type: String,
    tags: Filter,
    repos: Filter,
    interval: IgnoredAny,
    schedule: IgnoredAny,
    ratelimit: IgnoredAny,
    digest_tags: IgnoredAny,
    referrers: IgnoredAny,
    fast_check: IgnoredAny,
    force_recursive: IgnoredAny,
    media_types: IgnoredAny,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Filter {
    allow: Vec<String>,
    deny: Vec<String>,
    semver_range: Vec<String>,
}

impl Filter {
    fn names(&self) -> Result<Names, String> {
        // As it is put together there.
        let pattern = |text: &String| regex(&format!("^{text}$")).map(Pattern::Regex);
        Ok(Names {
            these: self.allow.iter().map(pattern).collect::<Result<_, _>>()?,
            without: self.deny.iter().map(pattern).collect::<Result<_, _>>()?,
        })
    }
}

/// `{{env "NAME"}}` and `{{file "/run/secrets/name"}}`.
fn filled_in(text: &str) -> Result<String, String> {
    let Some((before, rest)) = text.split_once("{{") else {
        return Ok(text.to_owned());
    };
    let (inner, after) = rest
        .split_once("}}")
        .ok_or_else(|| format!("{text:?} has no end"))?;
    let (verb, argument) = inner.trim().split_once(' ').unwrap_or((inner, ""));
    let argument = argument.trim().trim_matches(['"', '`']);
    let value = match verb {
        "env" => std::env::var(argument).unwrap_or_default(),
        "file" => {
            let read = std::fs::read_to_string(argument);
            read.map_err(|error| format!("{argument}: {error}"))?
                .trim()
                .to_owned()
        }
        _ => {
            return Err(format!(
                "{{{{{inner}}}}} is not understood: only env and file are"
            ));
        }
    };
    Ok(format!("{before}{value}{}", filled_in(after)?))
}

/// The registry, the repository and the tag, as docker names them.
fn parts(name: &str) -> (String, String, Option<String>) {
    let (first, rest) = name.split_once('/').unwrap_or(("", name));
    let is_host = first.contains(['.', ':']) || first == "localhost";
    let is_only_host = first.is_empty() && (name.contains('.') || name.starts_with("localhost"));
    if is_only_host {
        return (name.to_owned(), String::new(), None);
    }
    let (host, path) = match is_host {
        true => (first, rest),
        false => ("docker.io", name),
    };
    let (path, tag) = match path.split_once(':') {
        Some((path, tag)) => (path, Some(tag.to_owned())),
        None => (path, None),
    };
    let library = match host == "docker.io" && !path.contains('/') && !path.is_empty() {
        true => "library/",
        false => "",
    };
    (host.to_owned(), format!("{library}{path}"), tag)
}

fn rule(sync: &Sync, prefix: &str) -> Result<(String, Rule), String> {
    let (source, target) = (filled_in(&sync.source)?, filled_in(&sync.target)?);
    let (host, repository, tag) = parts(&source);
    // A registry may be named without a dot, as in a network of Docker's.
    let path = target.split_once('/').map_or("", |(_, path)| path);
    let (path, new_tag) = match path.split_once(':') {
        Some((path, tag)) => (path, Some(tag)),
        None => (path, None),
    };
    let exactly = |name: &str| vec![Pattern::Exactly(name.to_owned())];
    let mut rule = Rule {
        prefix: join(prefix, path),
        ..Rule::default()
    };
    match sync.r#type.as_str() {
        "registry" if !sync.repos.semver_range.is_empty() => {
            return Err(format!("{source}: repos have no semverRange"));
        }
        "registry" => rule.repositories = sync.repos.names()?,
        "repository" | "image" => {
            rule.repositories.these = exactly(&repository);
            rule.strip = repository;
        }
        other => {
            return Err(format!(
                "{source}: {other:?} is no type: image, repository or registry"
            ));
        }
    }
    if sync.r#type == "image" {
        let tag = tag.as_deref().unwrap_or("latest");
        if new_tag.is_some_and(|new| new != tag) {
            return Err(format!(
                "{source}: its tag cannot be changed on the way, to {target}"
            ));
        }
        rule.tags.these = exactly(tag);
    } else {
        rule.tags = sync.tags.names()?;
        let ranges = sync.tags.semver_range.iter().map(|text| versions(text));
        let ranges: Vec<_> = ranges.collect::<Result<_, _>>()?;
        rule.versions = (!ranges.is_empty()).then(|| ranges.concat());
    }
    Ok((host, rule))
}

pub(super) fn orders(config: Config, prefix: &str) -> Result<Vec<Order>, String> {
    if let Some(other) = config.version.filter(|version| version.value > 1) {
        return Err(in_line(&other)(format!(
            "version {} is not known here",
            other.value
        )));
    }
    let mut rules: BTreeMap<String, Vec<Rule>> = BTreeMap::new();
    for sync in &config.sync {
        let (host, rule) = rule(&sync.value, prefix).map_err(in_line(sync))?;
        rules.entry(host).or_default().push(rule);
    }
    let order = |(host, rules): (String, Vec<Rule>)| {
        let known = config
            .creds
            .iter()
            .find(|known| known.value.registry == host);
        let mut order = Order {
            registry: host.clone(),
            login: None,
            ca: String::new(),
            choice: rules.into(),
            unread: Vec::new(),
        };
        if let Some(known) = known {
            let (wrong, known) = (in_line(known), &known.value);
            let filled_in = |text| filled_in(text).map_err(wrong);
            let at = match known.hostname.as_str() {
                "" => host,
                at => at.to_owned(),
            };
            order.registry = match known.tls.as_str() {
                "disabled" => format!("http://{at}"),
                "insecure" => {
                    return Err(wrong(format!(
                        "{at}: tls: insecure is not taken; give its certificate as regcert"
                    )));
                }
                _ => at,
            };
            if !known.user.is_empty() {
                order.login = Some((filled_in(&known.user)?, filled_in(&known.pass)?.into()));
            }
            order.ca = filled_in(&known.regcert)?;
        }
        Ok(order)
    };
    rules.into_iter().map(order).collect()
}
