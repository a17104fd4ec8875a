//! CI identities as configuration objects.

use std::io;

use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, JwkSet};

use crate::api::admin::configuration::accounts::{
    Stored, accounts_of, remove_account, with_networks,
};
use crate::api::admin::configuration::kind::{Context, Error, Kind, Object, Placeholders, invalid};
use crate::api::admin::configuration::values::{
    format_duration, format_grants, format_time, parse_duration, parse_grants, parse_time,
};
use crate::api::types::{Ci, CiSpec};
use crate::model::access::networks::Networks;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::configuration_step::Body as Step;
use crate::state::{View, keys};

const MAX_SESSION_SECONDS: u64 = 6 * 3600;

/// Validates the session length of the CI identity `name`, and returns the command that sets it.
pub(crate) fn ci_session(name: &str, seconds: u64) -> Result<pb::SetCiSession, Error> {
    if !(1..=MAX_SESSION_SECONDS).contains(&seconds) {
        return Err(invalid("session", "the length must be between 1s and 6h"));
    }
    let name = name.to_owned();
    Ok(pb::SetCiSession { name, seconds })
}

/// Validates the trust settings of a CI account and converts them to their stored form.
pub fn parse_ci_trust(ci: Ci) -> Result<pb::CiTrust, &'static str> {
    let is_url = ci.issuer.starts_with("https://") || ci.issuer.starts_with("http://127.0.0.1");
    if !is_url {
        return Err("`issuer` must be the HTTPS URL of the CI system's token issuer");
    }
    if ci.audience.is_empty() || ci.claims.is_empty() {
        return Err(
            "an audience and at least one claim are required; otherwise any job from this issuer could log in",
        );
    }
    let jwks = ci.jwks.unwrap_or_default();
    if !jwks.is_empty() {
        let set: JwkSet =
            serde_json::from_str(&jwks).map_err(|_| "`jwks` is not a valid JSON Web Key Set")?;
        let is_usable = |key: &Jwk| match &key.algorithm {
            AlgorithmParameters::EllipticCurve(key) => key.curve != EllipticCurve::P521,
            other => matches!(
                other,
                AlgorithmParameters::RSA(_) | AlgorithmParameters::OctetKeyPair(_)
            ),
        };
        if !set.keys.iter().any(is_usable) {
            return Err("`jwks` has no supported key: RSA, P-256, P-384 or Ed25519");
        }
    }
    Ok(pb::CiTrust {
        issuer: ci.issuer,
        audience: ci.audience,
        claims: ci.claims,
        jwks,
    })
}

impl Kind for CiSpec {
    const SECTION: &'static str = "ci";
    const AUDIT_ACTIONS: [&'static str; 3] = ["ci-add", "ci-update", "account-remove"];
    type Record = Stored;

    fn stored(view: &View) -> io::Result<Vec<(String, Stored)>> {
        accounts_of(view, pb::AccountKind::Ci)
    }

    fn key(name: &str) -> Vec<u8> {
        keys::account(name).into()
    }

    fn describe(
        Stored {
            record,
            networks,
            session_seconds,
        }: &Stored,
        _: &Placeholders,
    ) -> CiSpec {
        let trust = record.ci.clone().unwrap_or_default();
        CiSpec {
            issuer: trust.issuer,
            audience: trust.audience,
            claims: trust.claims,
            jwks: trust.jwks,
            session: format_duration(session_seconds.saturating_mul(1000)),
            grants: format_grants(&record.grants),
            expires: format_time(record.expires_at_ms),
            from: networks.as_ref().map(Networks::items),
        }
    }

    fn put(
        &self,
        object: &mut Object,
        stored: Option<&Stored>,
    ) -> Result<(Stored, Vec<Step>), Error> {
        let old = stored.map(|stored| &stored.record);
        let (context, name) = (object.context, object.name.to_owned());
        let trust = parse_ci_trust(Ci {
            issuer: self.issuer.clone(),
            audience: self.audience.clone(),
            claims: self.claims.clone(),
            jwks: Some(self.jwks.clone()),
        });
        let trust = trust.map_err(|error| invalid("", error))?;
        object
            .warnings
            .extend(context.view.identity_overlap(&name, &trust)?);
        let record = pb::AccountRecord {
            kind: pb::AccountKind::Ci.into(),
            grants: parse_grants(&self.grants)?,
            expires_at_ms: parse_time("expires", self.expires.as_deref())?,
            created_at_ms: context.now_ms,
            created_by: context.authority.actor.clone(),
            ci: Some(trust),
            ..pb::AccountRecord::default()
        };
        // No command changes the trust of an account, so it is replaced, which also ends its tokens.
        let mut steps = Vec::from_iter(old.map(|_| remove_account(context, name.clone())));
        steps.push(Step::PutAccount(pb::PutAccount {
            name,
            record: Some(record.clone()),
            authority: Some(context.authority.clone()),
            only_first: false,
        }));
        let seconds = parse_duration("session", self.session.as_deref())? / 1000;
        if self.session.is_some() {
            steps.push(Step::SetCiSession(ci_session(object.name, seconds)?));
        }
        with_networks(
            object,
            self.from.as_deref(),
            stored,
            (record, steps),
            seconds,
        )
    }

    fn remove(context: &Context, name: String, _: &Stored) -> io::Result<Vec<Step>> {
        Ok(vec![remove_account(context, name)])
    }
}

#[test]
fn a_key_set_must_be_able_to_verify_a_token() {
    let key = |curve: &str| format!(r#"{{"kty": "EC", "crv": "{curve}", "x": "", "y": ""}}"#);
    for (key, is_valid) in [
        (key("P-256"), true),
        (key("P-521"), false),
        (String::new(), false),
    ] {
        let ci = Ci {
            issuer: "https://a".into(),
            audience: "b".into(),
            claims: [("c".into(), "d".into())].into(),
            jwks: Some(format!(r#"{{"keys": [{key}]}}"#)),
        };
        assert_eq!(parse_ci_trust(ci).is_ok(), is_valid, "{key}");
    }
}
