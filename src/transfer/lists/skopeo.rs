//! `skopeo sync --src yaml`: for each registry its repositories, with their tags.

use super::order::{Order, certificates, in_line, regex, versions};
use crate::transfer::choice::{Names, Pattern, Rule};
use serde::Deserialize;
use serde_saphyr::Spanned;
use std::collections::BTreeMap;
use std::path::PathBuf;

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
#[derive(Default)]
pub(super) struct Registry {
    images: BTreeMap<String, Option<Vec<String>>>,
    images_by_tag_regex: BTreeMap<String, Spanned<String>>,
    images_by_semver: BTreeMap<String, Spanned<String>>,
    credentials: Option<Credentials>,
    tls_verify: Option<bool>,
    cert_dir: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Credentials {
    username: String,
    password: String,
}

fn exactly(names: &[String]) -> Names {
    Names {
        these: names.iter().cloned().map(Pattern::Exactly).collect(),
        without: Vec::new(),
    }
}

pub(super) fn orders(
    registries: BTreeMap<String, Registry>,
    prefix: &str,
) -> Result<Vec<Order>, String> {
    let order = |(host, registry): (String, Registry)| {
        let rule = |repository: &String| Rule {
            repositories: exactly(std::slice::from_ref(repository)),
            prefix: prefix.to_owned(),
            ..Rule::default()
        };
        let mut rules = Vec::new();
        for (repository, tags) in &registry.images {
            rules.push(Rule {
                tags: exactly(tags.as_deref().unwrap_or_default()),
                ..rule(repository)
            });
        }
        for (repository, pattern) in &registry.images_by_tag_regex {
            let mut rule = rule(repository);
            let pattern = regex(&pattern.value).map_err(in_line(pattern))?;
            rule.tags.these.push(Pattern::Regex(pattern));
            rules.push(rule);
        }
        for (repository, range) in &registry.images_by_semver {
            rules.push(Rule {
                versions: Some(versions(&range.value).map_err(in_line(range))?),
                ..rule(repository)
            });
        }
        let login = registry.credentials;
        Ok(Order {
            registry: match registry.tls_verify {
                Some(false) => format!("http://{host}"),
                _ => host,
            },
            login: login.map(|login| (login.username, login.password.into())),
            ca: match registry.cert_dir {
                Some(dir) => certificates(&dir)?,
                None => String::new(),
            },
            choice: rules.into(),
            unread: Vec::new(),
        })
    };
    registries.into_iter().map(order).collect()
}
