//! Keyless signers as configuration objects.

use std::io;

use crate::api::admin::configuration::kind::{Context, Error, Kind, Object, Placeholders, invalid};
use crate::api::types::{FileContent, SignerSpec};
use crate::model::oci::{Algorithm, Digest};
use crate::model::policy::{KeylessSigner, Prefix, SignerRules, matches_glob};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::configuration_step::Body as Step;
use crate::model::validation::{check_name, is_http_url};
use crate::model::wire::Wire;
use crate::registry::normalize_roots;
use crate::state::{View, keys};

pub(crate) const MAX_ROOT_BYTES: usize = 128 << 10;
const MAX_FIELD_BYTES: usize = 500;
const ENDED_AUTHORITIES: &str = "trusted_root: all of its certificate authorities have ended, so every \
    new signature is rejected; use a current trusted root";
/// Identities and repositories that only a pattern without an owner matches.
const STRANGERS: [&str; 3] = ["~@~", "https://github.com/~/~", "https://gitlab.com/~/~"];

/// Describes a signer with the digest of its trusted root.
pub(crate) fn signer_summary(signer: &KeylessSigner) -> SignerSpec {
    SignerSpec::describe(signer, &Placeholders::Redacted)
}

/// Rejects settings that would trust nobody, or everybody with an account at the issuer.
fn check_claims(spec: &SignerSpec) -> Result<(), Error> {
    for (field, text) in [
        ("issuer", &spec.issuer),
        ("identity", &spec.identity),
        ("source_repository", &spec.source_repository),
    ] {
        if text.len() > MAX_FIELD_BYTES || text.contains(char::is_control) || text.trim() != text {
            return Err(invalid(
                field,
                format!(
                    "write one line of at most {MAX_FIELD_BYTES} bytes, without surrounding spaces"
                ),
            ));
        }
        if text.starts_with('^') || text.contains('\\') {
            return Err(invalid(
                field,
                "regular expressions are not supported; `*` matches any text",
            ));
        }
    }
    let is_open = |pattern: &str| {
        pattern.is_empty()
            || STRANGERS
                .iter()
                .any(|it| matches_glob(pattern.as_bytes(), it.as_bytes()))
    };
    let source = spec.source_repository.as_str();
    if !is_http_url(&spec.issuer) {
        Err(invalid("issuer", "specify the URL of the OIDC issuer"))
    } else if !source.is_empty() && !source.contains("://") {
        Err(invalid(
            "source_repository",
            "specify a URL, such as https://github.com/acme/*",
        ))
    } else if spec.issuer.starts_with("https://token.actions.") && is_open(source) {
        Err(invalid(
            "source_repository",
            "any repository can call a reusable workflow, so name yours, such as https://github.com/acme/*",
        ))
    } else if spec.identity.is_empty() || is_open(&spec.identity) && is_open(source) {
        Err(invalid(
            "identity",
            "name the workflow or email address; otherwise every user of the issuer could sign",
        ))
    } else {
        Ok(())
    }
}

impl Kind for SignerSpec {
    const SECTION: &'static str = "signers";
    const AUDIT_ACTIONS: [&'static str; 3] = ["signer-set", "signer-set", "signer-remove"];
    type Record = KeylessSigner;

    fn stored(view: &View) -> io::Result<Vec<(String, KeylessSigner)>> {
        Ok(view
            .signers()?
            .into_iter()
            .map(|it| (it.name.clone(), it))
            .collect())
    }

    fn key(name: &str) -> Vec<u8> {
        keys::signer(name).into()
    }

    fn describe(signer: &KeylessSigner, placeholders: &Placeholders) -> SignerSpec {
        let rules = signer.rules.clone();
        SignerSpec {
            trusted_root: FileContent::Text(match placeholders {
                Placeholders::Redacted => rules.roots_digest,
                _ => String::from_utf8_lossy(&signer.roots).into_owned(),
            }),
            prefix: rules.prefix,
            issuer: rules.issuer,
            identity: rules.identity,
            source_repository: rules.source_repository,
            provenance: rules.provenance,
        }
    }

    fn put(
        &self,
        object: &mut Object,
        old: Option<&KeylessSigner>,
    ) -> Result<(KeylessSigner, Vec<Step>), Error> {
        check_name(object.name).map_err(|error| invalid("", error))?;
        let prefix = Prefix::from_input(&self.prefix).map_err(|error| invalid("prefix", error))?;
        check_claims(self)?;
        if self.trusted_root.text().len() > MAX_ROOT_BYTES {
            return Err(invalid("trusted_root", "the file exceeds 128 KiB"));
        }
        let roots = normalize_roots(self.trusted_root.text()).map_err(|error| {
            invalid(
                "trusted_root",
                format!("expected the content of a trusted_root.json: {error}"),
            )
        })?;
        let rules = SignerRules {
            prefix: prefix.to_string(),
            issuer: self.issuer.clone(),
            identity: self.identity.clone(),
            source_repository: self.source_repository.clone(),
            provenance: self.provenance,
            roots_digest: Digest::of(Algorithm::Sha256, roots.as_bytes()).to_string(),
        };
        if let Some((field, fault)) = rules.weak_pattern() {
            if old.is_none_or(|old| {
                (&old.rules.identity, &old.rules.source_repository)
                    != (&rules.identity, &rules.source_repository)
            }) {
                return Err(invalid(field, fault));
            }
            object.warnings.push(format!("{field}: {fault}"));
        }
        let name = object.name.to_owned();
        let step = Step::SetSigner(pb::SetSigner {
            name: name.clone(),
            signer: Some(pb::Signer {
                rules: rules.clone().to_wire(),
                roots: roots.clone(),
            }),
        });
        let signer = KeylessSigner {
            name,
            rules,
            roots: roots.into(),
        };
        if signer.has_only_ended_authorities(object.context.now_ms) {
            object.warnings.push(ENDED_AUTHORITIES.to_owned());
        }
        Ok((signer, vec![step]))
    }

    fn remove(_: &Context, name: String, _: &KeylessSigner) -> io::Result<Vec<Step>> {
        Ok(vec![Step::SetSigner(pb::SetSigner { name, signer: None })])
    }
}

#[test]
fn a_signer_must_name_an_owner() {
    let github = "https://token.actions.githubusercontent.com";
    let other = "https://accounts.example.com";
    for (issuer, identity, source, is_valid) in [
        (github, "*", "https://github.com/acme/*", true),
        (github, "https://github.com/acme/*", "", false),
        (
            github,
            "https://github.com/acme/*",
            "https://github.com/*",
            false,
        ),
        (github, "*", "acme/app", false),
        (other, "*@example.com", "", true),
        (other, "*", "", false),
        (other, "*@*", "", false),
        (other, "^ann@example.com$", "", false),
        ("", "ann@example.com", "", false),
    ] {
        let spec = SignerSpec {
            issuer: issuer.into(),
            identity: identity.into(),
            source_repository: source.into(),
            ..Default::default()
        };
        assert_eq!(check_claims(&spec).is_ok(), is_valid, "{spec:?}");
    }
}

#[test]
fn a_new_pattern_needs_a_literal_owner_and_no_regular_expression() {
    for (case, identity, source, weak) in [
        (
            "a wildcard as the owner",
            "*",
            "https://github.com/*/app",
            Some("source_repository"),
        ),
        (
            "a wildcard within the owner",
            "*",
            "https://github.com/acme*",
            Some("source_repository"),
        ),
        (
            "a wildcard as the owner in the identity",
            "https://gitlab.com/*/app//ci.yml",
            "",
            Some("identity"),
        ),
        (
            "a regular expression as the repository",
            "https://github.com/acme/.*",
            "https://github.com/acme/*",
            Some("identity"),
        ),
        (
            "a literal `.*` below the repository",
            "https://github.com/acme/app/.*",
            "https://github.com/acme/*",
            None,
        ),
        ("every address of one domain", "*@example.com", "", None),
    ] {
        let rules = SignerRules {
            identity: identity.into(),
            source_repository: source.into(),
            prefix: String::new(),
            issuer: String::new(),
            provenance: false,
            roots_digest: String::new(),
        };
        assert_eq!(rules.weak_pattern().map(|(field, _)| field), weak, "{case}");
    }
}
