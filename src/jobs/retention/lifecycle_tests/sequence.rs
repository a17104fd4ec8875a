//! A model-based test of image deletion: generates operations, applies each to the `System` (the
//! real state machine) and the `Model` (the documented guarantees), and compares the two.
//!
//! An *upstream* is a remote registry that this one caches. A legal *hold* on an image, or a *pin*
//! on a cached tag, forbids its deletion.

use std::collections::BTreeMap;

use fastrand::Rng;
use pb::command::Body;

use crate::jobs::retention::lifecycle_tests::images::{Image, Signature};
use crate::jobs::retention::lifecycle_tests::model::{
    DAY_MS, Model, OTHER_TAGS, Origin, RELEASES, Rule, TagName, Used,
};
use crate::jobs::retention::lifecycle_tests::system::System;
use crate::model::fault::Fault;
use crate::model::proto::state::v1 as pb;
use crate::state::Scope;
use crate::state::machine::tests::replica::Replica;
use crate::state::query::RestoreScope;

const STEPS: usize = 60;
const START_MS: u64 = 1000 * DAY_MS;
const IDLE_DAYS: u64 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Operation {
    Push,
    Sign,
    Retag,
    Promote,
    Pull,
    Import,
    CacheFill,
    SetPolicy,
    RemovePolicy,
    Apply,
    ApplyPins,
    Unpin,
    Retention,
    Evict,
    Hold,
    Pin,
    Report,
    ChangeGrant,
    Delete,
    DeleteRepository,
    Undelete,
    Rollback,
    PassTime,
    Partition,
    Freeze,
    CollectGarbage,
}

use Operation::*;

const WEIGHTS: [(Operation, usize); 26] = [
    (Push, 6),
    (Sign, 4),
    (Retag, 2),
    (Promote, 2),
    (Pull, 6),
    (Import, 7),
    (CacheFill, 6),
    (SetPolicy, 4),
    (RemovePolicy, 1),
    (Apply, 1),
    (ApplyPins, 1),
    (Unpin, 1),
    (Retention, 6),
    (Evict, 3),
    (Hold, 1),
    (Pin, 1),
    (Report, 6),
    (ChangeGrant, 2),
    (Delete, 2),
    (DeleteRepository, 1),
    (Undelete, 4),
    (Rollback, 2),
    (PassTime, 5),
    (Partition, 1),
    (Freeze, 1),
    (CollectGarbage, 3),
];

/// One seeded sequence of operations. Prints its trace if the test fails.
struct Sequence {
    rng: Rng,
    /// `hub` for a pull-through cache. Empty for a migration from another registry, in which the
    /// repository accepts pushes and fetches missing images from the upstream.
    prefix: &'static str,
    system: System,
    model: Model,
    trace: Vec<String>,
}

impl Drop for Sequence {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.trace.join("\n"));
        }
    }
}

impl Sequence {
    fn new(seed: u64) -> Sequence {
        let (prefix, repository) = if seed % 4 == 3 {
            ("hub", "hub/app")
        } else {
            ("", "app")
        };
        let mut system = System::new(repository, START_MS);
        system.replica.set_upstream("", &[]);
        system.replica.set_upstream("hub", &[]);
        Sequence {
            rng: Rng::with_seed(seed),
            prefix,
            system,
            model: Model::default(),
            trace: vec![format!("ROADSTEAD_SEED={seed}")],
        }
    }

    /// Returns `None` if the operation does not apply to the current state or has no effect.
    fn apply(&mut self, operation: Operation) -> Option<()> {
        let Sequence {
            rng, system, model, ..
        } = self;
        system.now += 1000;
        model.now = system.now;
        let name = match operation {
            Push | Retag | Promote | Import | CacheFill => {
                rng.choice([&RELEASES[..], &OTHER_TAGS].concat())?
            }
            Report if rng.bool() => *rng.choice(model.restorable.keys())?,
            Undelete => *rng.choice(model.restorable.keys())?,
            Freeze | Sign | Pull | Hold | Pin | Report | ApplyPins | Delete | Rollback => {
                *rng.choice(model.tags.keys())?
            }
            _ => "",
        };
        let current = model.tags.get(name).copied();
        let image = match current {
            _ if operation == Retag => *rng.choice(&model.complete)?,
            Some(tag)
                if !matches!(operation, Push | Promote | Import | CacheFill | Rollback)
                    || rng.bool() =>
            {
                tag.image
            }
            _ => Image(rng.u8(..10)),
        };
        let (now, is_cache) = (model.now, !self.prefix.is_empty());
        let repository = system.repository.to_string();
        self.trace.push(format!(
            "day {}: {operation:?} {name} {image:?}, rules {:?}",
            now / DAY_MS,
            model.rules
        ));
        match operation {
            Push | Retag | Promote | Import | Rollback if is_cache => return None,
            Freeze => system.attempt_changes_while_frozen(name, image),
            Push | Retag => {
                let parts = if operation == Push {
                    image.parts()
                } else {
                    vec![image]
                };
                system.store(name, &parts, |_| {});
                model.set(name, image, Origin::Pushed, Some(now));
            }
            Promote => {
                let kind = rng.choice([Signature::Tagged, Signature::Referrer])?;
                system.copy(name, image, kind);
                model.set(name, image, Origin::Pushed, Some(now));
                model.signatures.entry(image).or_default().insert(kind);
            }
            Sign => {
                let kind = rng.choice([Signature::Tagged, Signature::Referrer])?;
                system.put(pb::PutManifest {
                    fetched: is_cache,
                    ..image.signature(kind)
                });
                model.signatures.entry(image).or_default().insert(kind);
            }
            Pull => {
                system.pull(image);
                model.pulls.insert(image, now);
            }
            Import => self.import(name, image)?,
            CacheFill => self.fill_cache(name, image)?,
            SetPolicy => self.set_policy(),
            RemovePolicy | Apply => {
                let (prefix, mut settings) = system
                    .view
                    .policies()
                    .unwrap()
                    .into_iter()
                    .find(|(_, settings)| settings.keep.is_some())?;
                if operation == RemovePolicy || rng.bool() {
                    settings.keep = None;
                    model.rules.clear();
                }
                let body = match operation {
                    RemovePolicy => Body::UnsetPolicy(pb::UnsetPolicy {
                        prefix,
                        keys: vec!["keep".to_owned()],
                    }),
                    _ => {
                        let step = pb::configuration_step::Body::ReplacePolicy(pb::SetPolicy {
                            prefix,
                            set: Some((&settings).into()),
                        });
                        let steps = vec![pb::ConfigurationStep {
                            prune: false,
                            body: Some(step),
                        }];
                        Body::ApplyConfiguration(pb::ApplyConfiguration { steps, now_ms: now })
                    }
                };
                system.replica.propose_ok(body);
            }
            ApplyPins => {
                model.pin = rng.bool().then_some(name);
                let pin = model.pin.map(|name| format!("app:{name}"));
                let put = Replica::put_upstream(self.prefix, pin.as_deref().as_slice());
                let steps = vec![pb::ConfigurationStep {
                    prune: false,
                    body: Some(pb::configuration_step::Body::PutUpstream(put)),
                }];
                let apply = pb::ApplyConfiguration { steps, now_ms: now };
                system.replica.propose_ok(Body::ApplyConfiguration(apply));
            }
            Unpin => {
                model.pin.take()?;
                system.replica.set_upstream(self.prefix, &[]);
            }
            Retention => {
                system.run_retention();
                self.accept_deletions(|model, name| {
                    model.is_retained(name) || model.is_reported(name) || model.is_unreported(name)
                })?;
            }
            Evict => {
                let by_age = rng.bool();
                system.evict(u64::from(by_age) * IDLE_DAYS * DAY_MS, u64::from(!by_age));
                self.accept_deletions(|model, name| {
                    model.tags[name].origin != Origin::Cached
                        || model.is_reported(name)
                        || by_age && model.was_pulled(name, IDLE_DAYS)
                })?;
            }
            Hold => {
                let digest = model.complete.get(&image)?.digest().to_string();
                // Holds use the replicated clock, which `System` advances by 1 ms per day.
                let until_ms = now / DAY_MS + rng.u64(1..20);
                system.replica.propose_ok(Body::SetHold(pb::SetHold {
                    repository,
                    digest,
                    until_ms,
                    ..Default::default()
                }));
                model.holds.insert(image, until_ms * DAY_MS);
            }
            Pin => {
                system
                    .replica
                    .set_upstream(self.prefix, &[&format!("app:{name}")]);
                model.pin = Some(name);
            }
            Report => {
                let image = model
                    .restorable
                    .get(name)
                    .map_or(image, |deleted| deleted.tag.image);
                let listed = model.reported.iter().filter(|(_, since)| since.is_none());
                let mut listing =
                    Vec::from_iter(listed.map(|(used, _)| *used).filter(|_| rng.u8(..5) > 0));
                listing.extend(
                    [Used::Tag(name), Used::Digest(image)]
                        .into_iter()
                        .filter(|_| rng.bool()),
                );
                model.running.extend(current.map(|_| image));
                model.report(&listing);
                let texts = listing.iter().map(|used| match used {
                    Used::Tag(tag) => format!("own.example/{repository}:{tag}"),
                    Used::Digest(image) => format!("own.example/{repository}@{}", image.digest()),
                });
                assert!(system.report(&texts.collect()) >= model.reported.len());
            }
            ChangeGrant => {
                let end = rng.choice([0, now + DAY_MS, now + 100 * DAY_MS])?;
                system.grant(end);
                model.grant_ends = Some(end);
            }
            Delete => {
                let deleted = system
                    .replica
                    .delete(&repository, Scope::Tag(name.parse().unwrap()));
                assert_eq!(deleted.is_err(), model.is_protected(name), "{deleted:?}");
                deleted.ok()?;
                model.running.clear();
                model.delete(name);
            }
            DeleteRepository => {
                system.replica.delete(&repository, Scope::Repository).ok()?;
                assert!(!system.view.has_repository(&system.repository).unwrap());
                model.running.clear();
                self.accept_deletions(|_, _| false)?;
            }
            Undelete => self.undelete(name),
            Rollback => {
                let (tag, to, from) = (name.parse().unwrap(), image.digest(), system.tag(name));
                let scope = RestoreScope::Rollback { tag, to, from };
                let is_allowed = image != current?.image
                    && system
                        .view
                        .can_roll_back(&system.repository, &image.digest())
                        .unwrap();
                (is_allowed && system.restore(scope, "rollback")).then_some(())?;
                model.set(name, image, Origin::Pushed, Some(now));
            }
            PassTime => {
                system.now += rng.u64(1..9) * DAY_MS;
                model.now = system.now;
                system.tick();
            }
            Partition => system.toggle_partition(),
            CollectGarbage => system.collect_garbage(),
        }
        Some(())
    }

    fn import(&mut self, name: TagName, image: Image) -> Option<()> {
        let model = &mut self.model;
        // Every fourth image is a reproducible build without a date.
        let built = (image.0 % 4 != 3).then(|| START_MS - u64::from(image.0) * DAY_MS);
        if !self.system.import(name, image, built.unwrap_or(0)) {
            return None;
        }
        let synced = model.synced.insert(name, image);
        let current = model.tags.get(name);
        match current.filter(|tag| tag.origin == Origin::Pushed) {
            Some(tag) if tag.image == image => {}
            pushed => {
                assert!(
                    pushed.is_none_or(|tag| Some(tag.image) == synced),
                    "the import reverted {name}"
                );
                model.set(name, image, Origin::Imported, built);
            }
        }
        Some(())
    }

    /// Caches the whole image or, as a HEAD request does, only its top manifest.
    fn fill_cache(&mut self, name: TagName, image: Image) -> Option<()> {
        let current = self.model.tags.get(name).copied();
        if current.is_some_and(|tag| tag.origin == Origin::Pushed) {
            return None;
        }
        let is_complete = current.is_some() || self.rng.bool();
        let parts = if is_complete {
            image.parts()
        } else {
            vec![image]
        };
        self.system.store(name, &parts, |put| {
            (put.fetched, put.actor) = (true, "up".into());
            if !is_complete {
                put.absent
                    .extend(put.blobs.iter().map(|blob| blob.digest.clone()));
            }
        });
        self.model.complete.extend(is_complete.then_some(image));
        if current.is_none_or(|tag| tag.image != image) {
            let time = (!self.prefix.is_empty()).then_some(self.model.now);
            self.model.set(name, image, Origin::Cached, time);
            self.model.synced.insert(name, image);
        }
        Some(())
    }

    fn set_policy(&mut self) {
        let (count, days) = (self.rng.usize(1..4), self.rng.u64(1..7));
        let mut rules = [
            (Rule::Newest(count), format!("*:newest={count}")),
            (Rule::Highest(count), format!("*:highest={count}")),
            (Rule::Pushed(days), format!("*:pushed={days}d")),
            (Rule::Pulled(days), format!("*:pulled={days}d")),
        ];
        self.rng.shuffle(&mut rules);
        let texts: Vec<String>;
        (self.model.rules, texts) = rules.into_iter().take(self.rng.usize(1..3)).unzip();
        let set = Some(pb::PolicyRecord {
            keep: Some(texts.join(",")),
            untagged_days: Some(self.rng.u32(..2)),
            ..Default::default()
        });
        let prefix = "*".into();
        let command = Body::SetPolicy(pb::SetPolicy { prefix, set });
        self.system.replica.propose_ok(command);
    }

    fn undelete(&mut self, name: TagName) {
        let scope = RestoreScope::Tag(name.parse().unwrap());
        let is_restored = self.system.restore(scope, "restore");
        assert!(is_restored, "{name} is not restorable");
        let deleted = self.model.restorable.remove(name).unwrap();
        let tag = deleted.tag;
        self.model.set(name, tag.image, tag.origin, tag.time);
        let signatures = self.model.signatures.entry(tag.image).or_default();
        signatures.extend(deleted.signatures);
    }

    /// Checks that every tag that the system deleted was expendable, and deletes it from the model.
    fn accept_deletions(&mut self, must_keep: impl Fn(&Model, TagName) -> bool) -> Option<()> {
        let model = &mut self.model;
        let mut deleted: Vec<TagName> = model.tags.keys().copied().collect();
        deleted.retain(|name| self.system.tag(name).is_none());
        for name in &deleted {
            assert!(
                !model.is_protected(name) && !must_keep(model, name),
                "{name} was deleted from {:?}",
                model.tags
            );
        }
        self.trace.push(format!("  deleted {deleted:?}"));
        deleted.iter().for_each(|name| model.delete(name));
        deleted.first().map(drop)
    }

    /// Asserts that the system serves every tag, image and signature that the model requires.
    fn check(&mut self) {
        self.model.expire();
        let Sequence { system, model, .. } = self;
        let serves = |part: &Image| system.serves(&part.manifest());
        for name in RELEASES.iter().chain(&OTHER_TAGS) {
            let image = model.tags.get(name).map(|tag| tag.image);
            assert_eq!(system.tag(name), image.map(Image::digest), "tag {name}");
            if let Some(image) = image.filter(|image| !model.complete.contains(image))
                && system.is_complete(image)
            {
                let parts = image.parts();
                let mut runnable = parts.iter().filter(|part| part.platforms().is_empty());
                assert!(
                    runnable.any(serves),
                    "{name} is reported as complete without its layers"
                );
            }
        }
        for image in &model.complete {
            assert!(
                image.parts().iter().all(serves),
                "{image:?} cannot be pulled"
            );
        }
        let (view, repository) = (&system.view, &system.repository);
        let has = |image: Image| view.has_manifest(repository, &image.digest()).unwrap();
        for index in [2, 5, 8].map(Image) {
            // A hold can keep an attestation, which must then be able to expire on its own.
            if has(index.attestation()) && !has(index) {
                let (untagged, digest) = (
                    view.untagged(repository).unwrap(),
                    index.attestation().digest(),
                );
                assert!(
                    untagged.iter().any(|manifest| manifest.digest == digest),
                    "the attestation of {index:?} outlives it"
                );
            }
        }
        for (image, kinds) in &model.signatures {
            for kind in kinds {
                let signature = image.signature(*kind);
                assert!(system.serves(&signature), "{image:?} lost a signature");
            }
        }
    }
}

#[test]
fn needed_images_stay_pullable_and_deleted_images_restorable() {
    let variable = |name: &str| std::env::var(name).ok()?.parse::<u64>().ok();
    let first = variable("ROADSTEAD_SEED").unwrap_or(0);
    let count = variable("ROADSTEAD_ROUNDS").unwrap_or(100);
    let operations: Vec<Operation> = WEIGHTS
        .iter()
        .flat_map(|(operation, weight)| vec![*operation; *weight])
        .collect();
    let mut effective: BTreeMap<Operation, usize> = BTreeMap::new();
    for seed in first..first + count {
        let mut sequence = Sequence::new(seed);
        for _ in 0..STEPS {
            let operation = *sequence.rng.choice(&operations).unwrap();
            if sequence.apply(operation).is_some() {
                *effective.entry(operation).or_default() += 1;
            }
            sequence.check();
        }
        while sequence.apply(Undelete).is_some() {
            sequence.check();
        }
    }
    println!("{count} sequences; operations that had an effect: {effective:?}");
    assert_eq!(
        effective.len(),
        WEIGHTS.len(),
        "some operations never had an effect"
    );
}

/// Checks that the test above fails for each of these deliberate bugs in the product.
#[test]
fn model_detects_injected_faults() {
    for fault in [
        Fault::RanksSignatures,
        Fault::RanksImportsByArrival,
        Fault::RanksHashesAsVersions,
        Fault::CountsUnrecordedTimeAsIdle,
        Fault::KeepsImportsCached,
        Fault::ExpiresReportedImages,
        Fault::UnprotectsDeniedImages,
    ] {
        fault.assert_caught_by("jobs::retention::lifecycle_tests::sequence::needed_images_stay_pullable_and_deleted_images_restorable\
                                ");
    }
}
