//! Generates account, group and signing key commands for the `apply` fuzz target.

use arbitrary::Result;
use arbitrary::Unstructured;
#[cfg(fuzzing)]
use libfuzzer_sys::arbitrary;
use prost::bytes::Bytes;
use roadstead::model::proto::state::v1 as pb;
use roadstead::model::proto::state::v1::command::Body;

fn name(u: &mut Unstructured) -> Result<String> {
    u.choose(&["ann", "bob", "-"])
        .map(|name| (*name).to_owned())
}

fn group(u: &mut Unstructured) -> Result<String> {
    u.choose(&["g", "h", ""]).map(|name| (*name).to_owned())
}

fn pattern(u: &mut Unstructured) -> Result<String> {
    u.choose(&["*", "a/*", "a", "BAD"]).map(|p| (*p).to_owned())
}

fn grant(u: &mut Unstructured) -> Result<pb::GrantRecord> {
    Ok(pb::GrantRecord {
        pattern: pattern(u)?,
        rights: u.int_in_range(0..=33)?,
        expires_at_ms: u.int_in_range(0..=2)?,
    })
}

/// Generates up to two items.
fn short_list<T>(
    u: &mut Unstructured,
    item: impl Fn(&mut Unstructured) -> Result<T>,
) -> Result<Vec<T>> {
    let n = u.int_in_range(0..=2)?;
    (0..n).map(|_| item(u)).collect()
}

fn hash(u: &mut Unstructured) -> Result<Bytes> {
    Ok(vec![u.int_in_range(0..=3)?; *u.choose(&[32, 32, 31])?].into())
}

fn authority(u: &mut Unstructured) -> Result<Option<pb::Authority>> {
    if u.ratio(1, 10)? {
        return Ok(None);
    }
    Ok(Some(pb::Authority {
        actor: name(u)?,
        everything: u.arbitrary()?,
        patterns: short_list(u, pattern)?,
        own: u.arbitrary()?,
    }))
}

fn record(u: &mut Unstructured) -> Result<pb::AccountRecord> {
    let kind = u.int_in_range(0..=5)?;
    let secret = |u: &mut Unstructured| {
        Ok(pb::SecretRecord {
            hash: hash(u)?,
            ..Default::default()
        })
    };
    let is_machine = [2, 3].contains(&kind);
    Ok(pb::AccountRecord {
        kind,
        grants: short_list(u, grant)?,
        groups: if kind == 1 {
            short_list(u, group)?
        } else {
            Vec::new()
        },
        password: if kind == 1 { "p".into() } else { String::new() },
        secrets: if is_machine {
            vec![secret(u)?]
        } else {
            Vec::new()
        },
        owner: name(u)?,
        ci: (kind == 4).then(pb::CiTrust::default),
        ..Default::default()
    })
}

fn configuration_step(u: &mut Unstructured) -> Result<pb::ConfigurationStep> {
    use pb::configuration_step::Body as Step;
    let (name, mut record, authority) = (name(u)?, record(u)?, authority(u)?);
    let body = match u.int_in_range(0..=2)? {
        0 => Step::PutAccount(pb::PutAccount {
            name,
            record: Some(record),
            authority,
            only_first: false,
        }),
        1 => Step::UpdateAccount(pb::UpdateAccount {
            name,
            secret: record.secrets.pop(),
            grants: record.grants,
            groups: record.groups,
            expires_at_ms: record.expires_at_ms,
            password: record.password,
        }),
        _ => Step::RemoveAccount(pb::RemoveAccount { name, authority }),
    };
    Ok(pb::ConfigurationStep {
        prune: u.ratio(1, 4)?,
        body: Some(body),
    })
}

pub fn body(u: &mut Unstructured) -> Result<Body> {
    Ok(match u.int_in_range(0..=9)? {
        0 => Body::PutAccount(pb::PutAccount {
            name: name(u)?,
            record: Some(record(u)?),
            authority: authority(u)?,
            only_first: u.arbitrary()?,
        }),
        1 if u.arbitrary()? => Body::ApplyConfiguration(pb::ApplyConfiguration {
            steps: vec![configuration_step(u)?, configuration_step(u)?],
            now_ms: u.int_in_range(0..=9)?,
        }),
        1 => Body::RemoveAccount(pb::RemoveAccount {
            name: name(u)?,
            authority: authority(u)?,
        }),
        2 => Body::SetPassword(pb::SetPassword {
            name: name(u)?,
            password: "q".into(),
            authority: authority(u)?,
        }),
        3 => Body::RotateSecret(pb::RotateSecret {
            name: name(u)?,
            hash: hash(u)?,
            keep_old_until_ms: u.int_in_range(0..=9)?,
            expires_at_ms: u.int_in_range(0..=9)?,
            now_ms: u.int_in_range(0..=9)?,
            authority: authority(u)?,
        }),
        4 => Body::SetGrant(pb::SetGrant {
            account: if u.arbitrary()? {
                name(u)?
            } else {
                String::new()
            },
            group: group(u)?,
            grant: Some(grant(u)?),
            authority: authority(u)?,
        }),
        5 => Body::PutGroup(pb::PutGroup {
            name: group(u)?,
            record: Some(pb::GroupRecord {
                grants: short_list(u, grant)?,
                created_at_ms: 0,
            }),
            authority: authority(u)?,
        }),
        6 => Body::RemoveGroup(pb::RemoveGroup {
            name: group(u)?,
            authority: authority(u)?,
        }),
        7 => Body::SetMember(pb::SetMember {
            group: group(u)?,
            account: name(u)?,
            member: u.arbitrary()?,
            authority: authority(u)?,
        }),
        8 => Body::PutSigningKey(pb::PutSigningKey {
            kid: (*u.choose(&["a", "b", ""])?).to_owned(),
            record: Some(pb::SigningKeyRecord {
                pkcs8: Bytes::from_static(b"k"),
                created_at_ms: u.arbitrary()?,
                retired_at_ms: 0,
            }),
            only_first: u.arbitrary()?,
            drop_others: u.arbitrary()?,
        }),
        _ => Body::Used(pb::Used {
            uses: vec![pb::Use {
                account: name(u)?,
                at_ms: u.arbitrary()?,
            }],
        }),
    })
}
