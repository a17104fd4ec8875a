//! Image references (`team/app:v1`, `team/app@sha256:…`), and the platforms and creation time of an
//! image.
//!
//! Manifests and configs are untrusted, so only short, plain platform names are ever returned.

use std::fmt;
use std::str::FromStr;

use serde::Deserialize;

use crate::model::oci::digest::Digest;
use crate::model::oci::manifest::is_manifest_type;
use crate::model::oci::name::{Reference, RepositoryName};
use crate::model::timestamp;

/// The maximum length of an OS, architecture or variant name. Longer names are ignored.
const MAX_COMPONENT_LEN: usize = 64;
/// The maximum number of platforms listed for one image.
const MAX_PLATFORMS: usize = 64;

/// A repository and a tag or digest, without a registry host.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ImageName {
    pub repository: RepositoryName,
    pub reference: Reference,
}

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("invalid image reference: expected a name such as team/app:v1 or team/app@sha256:… ({0})")]
pub struct ImageNameInvalid(String);

impl FromStr for ImageName {
    type Err = ImageNameInvalid;

    fn from_str(text: &str) -> Result<ImageName, ImageNameInvalid> {
        let invalid = |error: &dyn fmt::Display| ImageNameInvalid(error.to_string());
        if text
            .split_once('/')
            .is_some_and(|(host, _)| host.contains(':'))
        {
            return Err(invalid(&"the name must not include the registry's host"));
        }
        let (repository, reference) = match text.split_once('@') {
            Some((repository, digest)) => {
                if repository
                    .rsplit('/')
                    .next()
                    .is_some_and(|last| last.contains(':'))
                {
                    return Err(invalid(&"specify either a tag or a digest, not both"));
                }
                let digest = digest.parse().map_err(|error| invalid(&error))?;
                (repository, Reference::Digest(digest))
            }
            None => {
                let (repository, tag) = text
                    .split_once(':')
                    .ok_or_else(|| invalid(&"missing tag or digest"))?;
                let tag = tag.parse().map_err(|error| invalid(&error))?;
                (repository, Reference::Tag(tag))
            }
        };
        Ok(ImageName {
            repository: repository.parse().map_err(|error| invalid(&error))?,
            reference,
        })
    }
}

impl fmt::Display for ImageName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.reference {
            Reference::Tag(tag) => write!(f, "{}:{tag}", self.repository),
            Reference::Digest(digest) => write!(f, "{}@{digest}", self.repository),
        }
    }
}

#[derive(Deserialize)]
struct Platform {
    #[serde(default)]
    os: String,
    #[serde(default)]
    architecture: String,
    #[serde(default)]
    variant: String,
}

impl Platform {
    /// Returns a name such as `linux/arm64/v8`, or `None` if the platform is invalid or `unknown`,
    /// as it is for attestations.
    fn name(&self) -> Option<String> {
        let is_valid = |component: &str| {
            let is_plain = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
            (1..=MAX_COMPONENT_LEN).contains(&component.len())
                && component.bytes().all(is_plain)
                && component != "unknown"
        };
        let (os, architecture) = (self.os.as_str(), self.architecture.as_str());
        if !is_valid(os) || !is_valid(architecture) {
            return None;
        }
        Some(if is_valid(&self.variant) {
            format!("{os}/{architecture}/{}", self.variant)
        } else {
            format!("{os}/{architecture}")
        })
    }
}

/// The fields of a descriptor that are needed to find platforms.
#[derive(Deserialize)]
struct RawDescriptor {
    digest: Option<String>,
    #[serde(default, rename = "mediaType")]
    media_type: Option<String>,
    platform: Option<Platform>,
}

impl RawDescriptor {
    /// Returns whether the descriptor names no platform.
    fn is_generic(&self) -> bool {
        self.platform.is_none()
    }
}

/// The fields of a manifest or index that are needed to find platforms.
#[derive(Deserialize)]
struct RawManifest {
    config: Option<RawDescriptor>,
    manifests: Option<Vec<RawDescriptor>>,
}

/// The platforms of an image, or where to find them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Platforms {
    /// The platforms that an index lists.
    Listed(Vec<String>),
    /// The digest of the config blob that names the image's only platform.
    InConfig(Digest),
}

/// Returns the platforms of a manifest or index. The list is empty if the JSON is invalid.
pub fn platforms(manifest: &[u8]) -> Platforms {
    let Ok(raw) = serde_json::from_slice::<RawManifest>(manifest) else {
        return Platforms::Listed(Vec::new());
    };
    let config = raw.config.and_then(|config| config.digest?.parse().ok());
    if let Some(config) = config {
        return Platforms::InConfig(config);
    }
    let mut listed = Vec::new();
    for descriptor in raw.manifests.unwrap_or_default() {
        if let Some(name) = descriptor.platform.and_then(|platform| platform.name())
            && !listed.contains(&name)
            && listed.len() < MAX_PLATFORMS
        {
            listed.push(name);
        }
    }
    Platforms::Listed(listed)
}

/// Returns the entries of `index` that are manifests. A build cache lists its layers there too.
fn child_descriptors(index: &[u8]) -> Vec<RawDescriptor> {
    let raw = serde_json::from_slice::<RawManifest>(index).ok();
    let mut entries = raw.and_then(|raw| raw.manifests).unwrap_or_default();
    entries.retain(|entry| entry.media_type.as_deref().is_none_or(is_manifest_type));
    entries
}

/// Returns the spelling of a platform that containerd compares, such as `linux/arm64` for
/// `Linux/aarch64/v8`.
fn normalize(platform: &str) -> String {
    let platform = platform.to_ascii_lowercase();
    let mut parts = platform.splitn(3, '/');
    let [os, architecture, variant] = [(); 3].map(|()| parts.next().unwrap_or_default());
    let (architecture, variant) = match (architecture, variant) {
        ("x86_64" | "x86-64" | "amd64", "v1") => ("amd64", ""),
        ("x86_64" | "x86-64", _) => ("amd64", variant),
        ("aarch64" | "arm64", "8" | "v8") => ("arm64", ""),
        ("aarch64", _) => ("arm64", variant),
        ("i386", _) => ("386", ""),
        ("armhf", _) => ("arm", "v7"),
        ("armel", _) => ("arm", "v6"),
        other => other,
    };
    format!("{os}/{architecture}/{variant}")
        .trim_end_matches('/')
        .to_owned()
}

/// Returns whether `platform` matches any of `wanted`. `linux/arm64` also matches `linux/arm64/v8`.
pub fn matches_platform(platform: &str, wanted: &[String]) -> bool {
    let platform = normalize(platform);
    wanted.iter().any(|wanted| {
        let variant = platform.strip_prefix(&normalize(wanted));
        variant.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    })
}

/// Returns the children of `index` that match `platforms`, or all children if `platforms` is empty.
///
/// As in containerd, a manifest without a platform serves each platform that has no child of its own.
pub fn children_of(index: &[u8], platforms: &[String]) -> Vec<Digest> {
    let children = child_descriptors(index);
    let matches = |child: &RawDescriptor, platforms: &[String]| {
        let name = child.platform.as_ref().and_then(Platform::name);
        name.is_some_and(|name| matches_platform(&name, platforms))
    };
    let has_child = |platform: &[String]| children.iter().any(|child| matches(child, platform));
    let lacks_platform = !platforms.chunks(1).all(has_child);
    let wanted = children.iter().filter(|child| {
        platforms.is_empty() || matches(child, platforms) || lacks_platform && child.is_generic()
    });
    wanted
        .filter_map(|child| child.digest.as_ref()?.parse().ok())
        .collect()
}

/// Returns the digest and platform of each child of `index` that has both.
pub(crate) fn platform_children(index: &[u8]) -> Vec<(Digest, String)> {
    let parse =
        |raw: RawDescriptor| Some((raw.digest?.parse().ok()?, normalize(&raw.platform?.name()?)));
    let children = child_descriptors(index).into_iter();
    children.filter_map(parse).collect()
}

/// Returns the children of the index `new` for each platform whose child in `old` is present.
///
/// The children without a platform are included if such a child of `old` is present, or if they now
/// serve one of those platforms.
pub fn children_for_present_platforms(
    old: &[u8],
    new: &[u8],
    is_present: impl Fn(&Digest) -> bool,
) -> Vec<Digest> {
    let generic = |index: &[u8]| -> Vec<Digest> {
        let children = child_descriptors(index)
            .into_iter()
            .filter(RawDescriptor::is_generic);
        children
            .filter_map(|child| child.digest?.parse().ok())
            .collect()
    };
    let mut present = platform_children(old);
    present.retain(|(digest, _)| is_present(digest));
    let mut wanted = platform_children(new);
    let has_platform = |children: &[(Digest, String)], platform: &String| {
        children.iter().any(|(_, other)| other == platform)
    };
    let had_generic = generic(old).iter().any(&is_present);
    let needs_generic = had_generic
        || present
            .iter()
            .any(|(_, platform)| !has_platform(&wanted, platform));
    // A child without a platform may have served any of the new platforms.
    if !had_generic {
        wanted.retain(|(_, platform)| has_platform(&present, platform));
    }
    let wanted = wanted.into_iter().map(|(digest, _)| digest);
    wanted
        .chain(generic(new).into_iter().filter(|_| needs_generic))
        .collect()
}

/// Returns the creation time in an image config as Unix milliseconds, or 0 if it has none.
pub fn made_ms(config: &[u8]) -> u64 {
    #[derive(Deserialize)]
    struct Config {
        created: Option<String>,
    }
    let created = serde_json::from_slice::<Config>(config).ok();
    let created = created.and_then(|config| config.created);
    let at_ms = created.as_deref().and_then(timestamp::parse);
    at_ms.unwrap_or(0) / 1000 * 1000
}

/// Returns the platform that an image config declares, such as `linux/amd64`.
pub fn platform_of_config(config: &[u8]) -> Option<String> {
    serde_json::from_slice::<Platform>(config).ok()?.name()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_creation_time_from_config() {
        let at_ms = 1_767_323_045_000;
        for (config, expected) in [
            (r#"{"created": "2026-01-02T03:04:05.123456789Z"}"#, at_ms),
            (r#"{"created": "2026-01-02T04:04:05+01:00"}"#, at_ms),
            (r#"{"created": "0001-01-01T00:00:00Z"}"#, 0),
            (r#"{"created": "soon"}"#, 0),
            (r#"{"created": null}"#, 0),
            ("[]", 0),
        ] {
            assert_eq!(made_ms(config.as_bytes()), expected, "{config}");
        }
    }

    #[test]
    fn selects_children_by_platform() {
        let digest = |n: u8| format!("sha256:{}", hex::encode([n; 32]));
        let descriptor =
            |n, platform: &str| format!(r#"{{"digest": "{}", "platform": {platform}}}"#, digest(n));
        let index = format!(
            r#"{{"manifests": [{}, {}, {}]}}"#,
            descriptor(
                1,
                r#"{"os": "linux", "architecture": "arm64", "variant": "v8"}"#
            ),
            descriptor(2, r#"{"os": "linux", "architecture": "amd64"}"#),
            descriptor(3, r#"{"os": "unknown", "architecture": "unknown"}"#),
        );
        let wanted = |platforms: &[&str]| {
            let platforms: Vec<String> = platforms.iter().map(|name| (*name).to_owned()).collect();
            let found = children_of(index.as_bytes(), &platforms);
            found.iter().map(Digest::to_string).collect::<Vec<_>>()
        };
        assert_eq!(wanted(&[]), [digest(1), digest(2), digest(3)]);
        assert_eq!(wanted(&["linux/arm64"]), [digest(1)]);
        assert_eq!(wanted(&["linux/arm", "linux/amd64"]), [digest(2)]);
    }

    #[test]
    fn layers_and_cache_configs_are_not_children() {
        let digest = |n: u8| Digest::of(crate::model::oci::Algorithm::Sha256, &[n]);
        let entry = |n: u8, media_type: &str| {
            let platform = serde_json::json!({"os": "linux", "architecture": "amd64"});
            serde_json::json!({"digest": digest(n).to_string(), "mediaType": media_type, "platform": platform})
        };
        let index = serde_json::json!({"manifests": [
            entry(1, "application/vnd.oci.image.layer.v1.tar+gzip"),
            entry(2, "application/vnd.docker.image.rootfs.diff.tar.gzip"),
            entry(3, "application/vnd.buildkit.cacheconfig.v0"),
            entry(4, "application/vnd.docker.distribution.manifest.v2+json"),
            entry(5, "application/vnd.oci.image.index.v1+json"),
        ]});
        let index = index.to_string().into_bytes();
        let manifests = [digest(4), digest(5)];
        assert_eq!(children_of(&index, &[]), manifests);
        assert_eq!(children_of(&index, &["linux/amd64".to_owned()]), manifests);
        assert_eq!(
            children_for_present_platforms(&index, &index, |_| true),
            manifests
        );
    }

    #[test]
    fn selects_the_children_that_containerd_accepts() {
        let digest = |n: u8| Digest::of(crate::model::oci::Algorithm::Sha256, &[n]);
        let index = serde_json::json!({"manifests": [
            {"digest": digest(1).to_string(), "platform": {"os": "Linux", "architecture": "aarch64"}},
            {"digest": digest(2).to_string()},
            {"digest": digest(3).to_string(), "mediaType": "application/vnd.oci.image.layer.v1.tar"},
        ]});
        let index = index.to_string().into_bytes();
        for (platform, child) in [
            ("linux/arm64", 1),
            ("linux/arm64/v8", 1),
            ("linux/amd64", 2),
        ] {
            assert_eq!(
                children_of(&index, &[platform.to_owned()]),
                [digest(child)],
                "{platform}"
            );
        }
        let updated =
            |present| children_for_present_platforms(&index, &index, |it| *it == digest(present));
        assert_eq!(updated(1), [digest(1)]);
        assert_eq!(updated(2), [digest(1), digest(2)]);
    }

    #[test]
    fn image_name_requires_tag_or_digest() {
        let digest = format!("sha256:{}", "a".repeat(64));
        for good in ["team/app:v1", "app:latest", &format!("team/app@{digest}")] {
            assert_eq!(good.parse::<ImageName>().expect(good).to_string(), good);
        }
        for bad in [
            "",
            "app",
            "app:",
            ":v1",
            "App:v1",
            "a:b:c",
            "host:5000/app:v1",
            "app@v1",
            &format!("app:v1@{digest}"),
        ] {
            assert!(bad.parse::<ImageName>().is_err(), "{bad}");
        }
    }

    #[test]
    fn selects_new_children_for_platforms_in_use() {
        let digest = |text: &str| Digest::of(crate::model::oci::Algorithm::Sha256, text.as_bytes());
        let index = |version: &str| {
            let child = |platform: &str| {
                let digest = digest(&format!("{version} {platform}"));
                format!(
                    r#"{{"digest": "{digest}", "platform": {{"os": "linux", "architecture": "{platform}"}}}}"#
                )
            };
            let (amd64, arm64) = (child("amd64"), child("arm64"));
            format!(r#"{{"manifests": [{amd64}, {arm64}, {{}}]}}"#)
        };
        let (old, new) = (index("old"), index("new"));
        let used = |child: &Digest| *child == digest("old arm64");
        let wanted = children_for_present_platforms(old.as_bytes(), new.as_bytes(), used);
        assert_eq!(wanted, [digest("new arm64")]);
        assert!(children_for_present_platforms(b"no JSON", new.as_bytes(), |_| true).is_empty());
    }

    #[test]
    fn lists_only_valid_platforms() {
        let index = br#"{"manifests": [
            {"digest": "x", "platform": {"os": "linux", "architecture": "arm64", "variant": "v8"}},
            {"platform": {"os": "linux", "architecture": "amd64"}},
            {"platform": {"os": "linux", "architecture": "amd64"}},
            {"platform": {"os": "unknown", "architecture": "unknown"}},
            {"platform": {"os": "\u001b[31m", "architecture": "amd64"}},
            {}
        ]}"#;
        let listed = ["linux/arm64/v8", "linux/amd64"].map(str::to_owned).into();
        assert_eq!(platforms(index), Platforms::Listed(listed));
        let config = Digest::of(crate::model::oci::Algorithm::Sha256, b"c");
        let image = format!(r#"{{"config": {{"digest": "{config}"}}}}"#);
        assert_eq!(platforms(image.as_bytes()), Platforms::InConfig(config));
        assert_eq!(platforms(b"no JSON"), Platforms::Listed(Vec::new()));
        let config = br#"{"os": "linux", "architecture": "riscv64", "rootfs": {}}"#;
        assert_eq!(platform_of_config(config).as_deref(), Some("linux/riscv64"));
        assert_eq!(platform_of_config(b"{}"), None);
    }
}
