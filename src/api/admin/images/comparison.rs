//! Compares two images of a repository, platform by platform.
//!
//! The registry does not validate configs, so any of their fields can have any JSON type. A part
//! that cannot be read is reported with its platform, and is never treated as unchanged.

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use futures_util::future::join_all;
use serde_json::Value;
use tokio::time::Instant;

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Caller, PathParam, QueryParams, Route, find_confirmed,
    parse_optional, parse_query, resolve_image_path, route,
};
use crate::api::admin::images::contents::{CONFIG_TIMEOUT, load_config};
use crate::api::endpoints::{CompareImages, ComparisonQuery};
use crate::api::types::{ComparedLayer, ComparedSetting, ImageComparison, PlatformComparison};
use crate::model::oci::{
    Digest, RepositoryName, matches_platform, platform_children, platform_of_config,
};
use crate::state::View;

const HINT: &str = "choose a digest from `roadstead tag history`";
const MAX_PLATFORMS: usize = 64;
const MAX_CONCURRENT_PLATFORMS: usize = 8;

pub fn routes() -> Vec<Route> {
    vec![route::<CompareImages, _>(show)]
}

/// A manifest, and its platform if that is known.
type Part = (Digest, Option<String>);

/// The manifests of one platform in the two images.
#[derive(Debug, PartialEq, Eq)]
struct Pair {
    platform: Option<String>,
    previous: Option<Digest>,
    current: Option<Digest>,
}

async fn show(
    State(api): State<Api>,
    caller: Caller,
    path: PathParam,
    query: QueryParams<ComparisonQuery>,
) -> ApiResult<ImageComparison> {
    let previous: Option<Digest> = parse_optional(parse_query(query, HINT)?.previous, HINT)?;
    let (name, current, _) = resolve_image_path(&api, path).await?;
    let reader = Reader {
        api: &api,
        caller: &caller,
        repository: &name.repository,
        deadline: Instant::now() + 2 * CONFIG_TIMEOUT,
    };
    let mut current = reader.parts(&current).await?;
    let mut previous = match &previous {
        Some(digest) => reader.parts(digest).await?,
        None => Vec::new(),
    };
    if previous.iter().chain(&current).any(|part| part.1.is_some()) {
        reader.add_platform(&mut previous).await;
        reader.add_platform(&mut current).await;
    }
    let pairs = pair_up(previous, current);
    let mut platforms = Vec::new();
    for batch in pairs.chunks(MAX_CONCURRENT_PLATFORMS) {
        let mut comparisons = Vec::new();
        for pair in batch {
            comparisons.push(reader.compare(pair));
        }
        platforms.extend(join_all(comparisons).await);
    }
    Ok(Json(ImageComparison { platforms }))
}

/// Reads the manifests and configs of one repository until a deadline.
struct Reader<'a> {
    api: &'a Api,
    caller: &'a Caller,
    repository: &'a RepositoryName,
    deadline: Instant,
}

impl Reader<'_> {
    /// Returns the platforms that an image lists, or else the image itself.
    async fn parts(&self, digest: &Digest) -> Result<Vec<Part>, ApiError> {
        let name = format!("{}@{digest}", self.repository);
        if self
            .api
            .metadata
            .view()
            .is_binned(self.repository, digest)?
        {
            return Err(ApiError::unknown(
                format!("{name} is in the recycle bin"),
                &format!("to compare it, restore it with `roadstead undelete {name}`"),
            ));
        }
        let lookup = |view: &View| view.manifest(self.repository, digest);
        let (stored, _) = find_confirmed(self.api, &name, lookup).await?;
        let children = platform_children(&stored.bytes);
        if children.len() > MAX_PLATFORMS {
            return Err(ApiError::new(
                StatusCode::UNPROCESSABLE_ENTITY,
                "TOO_LARGE",
                format!("{name} has more than {MAX_PLATFORMS} platforms"),
                "compare the manifests of one platform by digest",
            ));
        }
        if children.is_empty() {
            return Ok(vec![(digest.clone(), None)]);
        }
        let part = |(child, platform)| (child, Some(platform));
        Ok(children.into_iter().map(part).collect())
    }

    /// Takes the platform of a single-platform image from its config, to match it with an index.
    async fn add_platform(&self, parts: &mut [Part]) {
        if let [(digest, platform @ None)] = parts
            && let Ok(manifest) = self.manifest(Some(&*digest))
            && let Ok(config) = self.config(&manifest).await
        {
            *platform = platform_of_config(config.to_string().as_bytes());
        }
    }

    /// Returns null without a digest. The error is a message for the client.
    fn manifest(&self, digest: Option<&Digest>) -> Result<Value, String> {
        let Some(digest) = digest else {
            return Ok(Value::Null);
        };
        let stored = self.api.metadata.view().manifest(self.repository, digest);
        let stored = stored.map_err(|error| error.to_string())?;
        let stored = stored.ok_or_else(|| format!("the manifest {digest} is not stored"))?;
        serde_json::from_slice(&stored.bytes).map_err(|error| error.to_string())
    }

    /// Returns null for an artifact.
    async fn config(&self, manifest: &Value) -> Result<Value, String> {
        load_config(
            self.api,
            self.caller,
            self.repository,
            manifest,
            self.deadline,
        )
        .await
        .map(Option::unwrap_or_default)
        .map_err(|reason| format!("failed to load a configuration: {reason}"))
    }

    async fn compare(&self, pair: &Pair) -> PlatformComparison {
        let mut comparison = PlatformComparison {
            platform: pair.platform.clone(),
            previous: pair.previous.as_ref().map(Digest::to_string),
            current: pair.current.as_ref().map(Digest::to_string),
            ..PlatformComparison::default()
        };
        if pair.previous != pair.current {
            let outcome = self.add_differences(pair, &mut comparison).await;
            comparison.error = outcome.err();
        }
        comparison
    }

    async fn add_differences(
        &self,
        pair: &Pair,
        comparison: &mut PlatformComparison,
    ) -> Result<(), String> {
        let previous = self.manifest(pair.previous.as_ref())?;
        let current = self.manifest(pair.current.as_ref())?;
        if previous["manifests"].is_array() || current["manifests"].is_array() {
            return Err("an index that names no platforms cannot be compared".to_owned());
        }
        comparison.layers = compare_layers(&previous, &current);
        if pair.previous.is_some() && pair.current.is_some() {
            let (previous, current) = tokio::join!(self.config(&previous), self.config(&current));
            comparison.settings = compare_settings(&previous?, &current?);
        }
        Ok(())
    }
}

fn is_same_platform(one: Option<&String>, other: Option<&String>) -> bool {
    let matches =
        |name: &str, wanted: &String| matches_platform(name, std::slice::from_ref(wanted));
    match (one, other) {
        (Some(one), Some(other)) => matches(one, other) && matches(other, one),
        _ => one == other,
    }
}

/// Pairs the manifests by platform. Those that share a platform, as the versions of Windows do, are
/// paired in their order.
fn pair_up(mut previous: Vec<Part>, current: Vec<Part>) -> Vec<Pair> {
    let mut pairs = Vec::new();
    for (digest, platform) in current {
        let position = previous
            .iter()
            .position(|part| is_same_platform(part.1.as_ref(), platform.as_ref()));
        pairs.push(Pair {
            platform,
            previous: position.map(|position| previous.remove(position).0),
            current: Some(digest),
        });
    }
    pairs.extend(previous.into_iter().map(|(digest, platform)| Pair {
        platform,
        previous: Some(digest),
        current: None,
    }));
    pairs
}

/// Returns the digest and size of each layer.
fn layers(manifest: &Value) -> Vec<(&str, u64)> {
    let listed = manifest["layers"].as_array().into_iter().flatten();
    listed
        .filter_map(|layer| Some((layer["digest"].as_str()?, layer["size"].as_u64()?)))
        .collect()
}

fn compare_layers(previous: &Value, current: &Value) -> Vec<ComparedLayer> {
    let (previous, current) = (layers(previous), layers(current));
    let in_previous = BTreeSet::from_iter(previous.iter().copied());
    let in_current = BTreeSet::from_iter(current.iter().copied());
    let mut seen = BTreeSet::new();
    previous
        .into_iter()
        .chain(current)
        .filter(|layer| seen.insert(*layer))
        .map(|layer| ComparedLayer {
            digest: layer.0.to_owned(),
            bytes: layer.1,
            in_previous: in_previous.contains(&layer),
            in_current: in_current.contains(&layer),
        })
        .collect()
}

fn text(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}

/// Returns the fields of a config by name. Each variable and label is a field of its own.
fn settings(config: &Value) -> BTreeMap<String, String> {
    let general = config.as_object().into_iter().flatten();
    let general =
        general.filter(|(name, _)| !["config", "history", "rootfs"].contains(&name.as_str()));
    let mut settings = BTreeMap::new();
    for (name, value) in general.chain(config["config"].as_object().into_iter().flatten()) {
        match (name.as_str(), value) {
            ("container_config", _) | (_, Value::Null) => {}
            ("Env", Value::Array(variables)) => {
                for variable in variables.iter().map(text) {
                    let (key, value) = variable.split_once('=').unwrap_or((variable.as_str(), ""));
                    settings.insert(format!("Env {key}"), value.to_owned());
                }
            }
            ("Labels", Value::Object(labels)) => {
                for (key, value) in labels {
                    settings.insert(format!("Labels {key}"), text(value));
                }
            }
            _ => {
                settings.insert(name.clone(), text(value));
            }
        }
    }
    settings
}

fn compare_settings(previous: &Value, current: &Value) -> Vec<ComparedSetting> {
    let (previous, current) = (settings(previous), settings(current));
    BTreeSet::from_iter(previous.keys().chain(current.keys()))
        .into_iter()
        .map(|name| ComparedSetting {
            name: name.clone(),
            previous: previous.get(name).cloned(),
            current: current.get(name).cloned(),
        })
        .filter(|setting| setting.previous != setting.current)
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn digest(number: u8) -> Digest {
        format!("sha256:{number:064}").parse().unwrap()
    }

    #[test]
    fn pairs_manifests_by_platform() {
        let part = |number, platform: &str| (digest(number), Some(platform.to_owned()));
        let pair = |platform: &str, previous: Option<u8>, current: Option<u8>| Pair {
            platform: Some(platform.to_owned()),
            previous: previous.map(digest),
            current: current.map(digest),
        };
        let previous = vec![
            part(1, "linux/arm/v6"),
            part(2, "linux/arm64/v8"),
            part(3, "windows/amd64"),
            part(4, "windows/amd64"),
        ];
        let current = vec![
            part(5, "windows/amd64"),
            part(6, "windows/amd64"),
            part(7, "linux/arm64"),
            part(8, "linux/arm/v7"),
        ];
        let expected = [
            pair("windows/amd64", Some(3), Some(5)),
            pair("windows/amd64", Some(4), Some(6)),
            pair("linux/arm64", Some(2), Some(7)),
            pair("linux/arm/v7", None, Some(8)),
            pair("linux/arm/v6", Some(1), None),
        ];
        assert_eq!(pair_up(previous, current), expected);
    }

    #[test]
    fn lists_each_layer_once() {
        let layer = |name: &str| json!({"digest": name, "size": 1});
        let previous = json!({"layers": [layer("base"), layer("old"), layer("old")]});
        let current = json!({"layers": [layer("base"), layer("new")]});
        let layers = compare_layers(&previous, &current);
        let found = layers
            .iter()
            .map(|layer| (layer.digest.as_str(), layer.in_previous, layer.in_current));
        let expected = [
            ("base", true, true),
            ("old", true, false),
            ("new", false, true),
        ];
        assert_eq!(Vec::from_iter(found), expected);
    }

    #[test]
    fn reports_changed_settings_of_any_type() {
        let previous = json!({
            "history": [1],
            "config": {"Env": ["A=1", "B=x=y"], "Cmd": ["a b"], "Labels": {"team": "shop"}, "User": null},
        });
        let current = json!({
            "history": [2],
            "config": {"Env": ["B=x=y", "A=2"], "Cmd": ["a", "b"], "Labels": 7},
        });
        let changed = compare_settings(&previous, &current);
        let found = changed.iter().map(|setting| {
            let values = [setting.previous.as_deref(), setting.current.as_deref()];
            (setting.name.as_str(), values)
        });
        let expected = [
            ("Cmd", [Some(r#"["a b"]"#), Some(r#"["a","b"]"#)]),
            ("Env A", [Some("1"), Some("2")]),
            ("Labels", [None, Some("7")]),
            ("Labels team", [Some("shop"), None]),
        ];
        assert_eq!(Vec::from_iter(found), expected);
        assert!(compare_settings(&json!([1]), &json!("text")).is_empty());
    }
}
