//! Generates identity provider, webhook and event commands for the `apply` fuzz target.

use arbitrary::Result;
use arbitrary::Unstructured;
#[cfg(fuzzing)]
use libfuzzer_sys::arbitrary;
use roadstead::model::proto::state::v1 as pb;
use roadstead::model::proto::state::v1::command::Body;

fn text(u: &mut Unstructured) -> Result<String> {
    u.choose(&["ann", "corp", "a/b", ""])
        .map(|text| (*text).to_owned())
}

fn provider(u: &mut Unstructured) -> Result<pb::ProviderRecord> {
    Ok(pb::ProviderRecord {
        issuer: u
            .choose(&["https://a.example", "https://b.example", "bad"])?
            .to_string(),
        client_id: "registry".to_owned(),
        name_claim: "name".to_owned(),
        groups_claim: "groups".to_owned(),
        groups: vec![pb::MappedGroup {
            theirs: text(u)?,
            ours: "devs".to_owned(),
        }],
        stay_ms: u.choose(&[3_600_000, 1, u64::MAX])?.to_owned(),
        ..pb::ProviderRecord::default()
    })
}

fn webhook(u: &mut Unstructured) -> Result<pb::WebhookRecord> {
    Ok(pb::WebhookRecord {
        url: u.choose(&["https://a.example", "bad"])?.to_string(),
        prefix: "*".to_owned(),
        format: "harbor".to_owned(),
        events: vec![u.choose(&["push", "pullable"])?.to_string()],
        ..pb::WebhookRecord::default()
    })
}

pub fn body(u: &mut Unstructured) -> Result<Body> {
    let name = text(u)?;
    Ok(match u.int_in_range(0..=15)? {
        15 => Body::EncryptSecrets(pb::EncryptSecrets {
            key_id: name,
            erased_up_to: u.int_in_range(0..=9)?,
            ..pb::EncryptSecrets::default()
        }),
        14 => Body::SetNetworks(pb::SetNetworks {
            account: name,
            prefix: text(u)?,
            networks: u
                .choose(&[None, Some("10.0.0.0/8"), Some("bad")])?
                .map(str::to_owned),
            ..pb::SetNetworks::default()
        }),
        13 => Body::UpdateInUse(pb::UpdateInUse {
            name,
            revision: u.int_in_range(0..=40)?,
            added: vec![format!("{}:v1", text(u)?)],
            removed: vec![format!("{}:v1", text(u)?)],
            record: u.arbitrary::<bool>()?.then(pb::InUseRecord::default),
        }),
        12 => Body::PutIssuerKeys(pb::PutIssuerKeys {
            issuer: name,
            jwks: text(u)?,
        }),
        0 => Body::PutProvider(pb::PutProvider {
            name,
            provider: Some(provider(u)?),
            now_ms: u.arbitrary()?,
        }),
        1 => Body::RemoveProvider(pb::RemoveProvider {
            name,
            now_ms: u.arbitrary()?,
        }),
        2 => Body::SignIn(pb::SignIn {
            provider: name,
            subject: text(u)?,
            name: text(u)?,
            groups: vec![text(u)?],
            at_ms: u.arbitrary()?,
            ..pb::SignIn::default()
        }),
        3 => Body::LinkAccount(pb::LinkAccount {
            name,
            provider: text(u)?,
            subject: text(u)?,
            authority: Some(pb::Authority {
                everything: u.arbitrary()?,
                ..pb::Authority::default()
            }),
        }),
        4 => Body::RemoveWebhook(pb::RemoveWebhook { name }),
        5 => Body::NoteDelivery(pb::NoteDelivery {
            name,
            next: u.int_in_range(0..=9)?,
            again: u.arbitrary()?,
            trouble: None,
            attempt: None,
            replay: u.int_in_range(0..=9)?,
        }),
        6 => Body::AnnounceWhole(pb::AnnounceWhole {
            event: u.int_in_range(0..=9)?,
            regions: vec![text(u)?],
        }),
        7 => Body::ForgetEvents(pb::ForgetEvents {
            before: u.arbitrary()?,
        }),
        8 => Body::RejectEvent(pb::RejectEvent {
            name,
            event: u.int_in_range(0..=9)?,
            replay: u.int_in_range(0..=9)?,
            response: text(u)?,
            at_ms: u.arbitrary()?,
        }),
        9 => Body::ForgetRejections(pb::ForgetRejections {
            name,
            events: vec![u.int_in_range(0..=9)?],
        }),
        10 => Body::ResolvePendingTags(pb::ResolvePendingTags {
            tags: vec![pb::ResolvedTag {
                repository: name,
                tag: text(u)?,
                digest: text(u)?,
                admitted: u.arbitrary()?,
            }],
            at_ms: u.arbitrary()?,
        }),
        _ => Body::PutWebhook(pb::PutWebhook {
            name,
            webhook: Some(webhook(u)?),
        }),
    })
}
