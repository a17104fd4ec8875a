//! A reference model of one repository: which images must be pullable, and which restorable.
//!
//! The model follows the documented guarantees and shares no logic with the product. It allows
//! retention and eviction to keep more than required.

use std::collections::{BTreeMap, BTreeSet};

use crate::jobs::retention::lifecycle_tests::images::{Image, Signature};

pub const DAY_MS: u64 = 24 * 3600 * 1000;
/// How long a deleted image stays in the recycle bin.
pub const BIN_DAYS: u64 = 7;
pub const GRACE_DAYS: u64 = 3;
/// The age at which the report is overdue.
pub const OVERDUE_MS: u64 = 10 * DAY_MS;
/// In descending order of precedence.
pub const RELEASES: [&str; 4] = ["v2.0.0", "v2.0.0-rc.1", "v1.10", "v1.9"];
pub const OTHER_TAGS: [&str; 3] = ["prod", "7e3f1a2", "42bc9d0"];

/// A tag name.
pub type TagName = &'static str;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Origin {
    Pushed,
    Imported,
    Cached,
}

#[derive(Clone, Copy, Debug)]
pub struct Tag {
    pub image: Image,
    pub origin: Origin,
    /// `None` if the age is unknown.
    pub time: Option<u64>,
}

/// A retention rule. `Newest` and `Highest` take a number of images, the others a number of days.
#[derive(Clone, Copy, Debug)]
pub enum Rule {
    Newest(usize),
    Highest(usize),
    Pushed(u64),
    Pulled(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Used {
    Tag(TagName),
    Digest(Image),
}

/// A deleted tag that must be restorable from the recycle bin.
pub struct Deleted {
    pub tag: Tag,
    pub signatures: BTreeSet<Signature>,
    pub at: u64,
}

#[derive(Default)]
pub struct Model {
    pub now: u64,
    pub tags: BTreeMap<TagName, Tag>,
    /// Images whose layers were all pushed, imported or cached.
    pub complete: BTreeSet<Image>,
    pub signatures: BTreeMap<Image, BTreeSet<Signature>>,
    pub pulls: BTreeMap<Image, u64>,
    /// The end of each legal hold.
    pub holds: BTreeMap<Image, u64>,
    /// The cached tag that an operator has pinned, which forbids its deletion.
    pub pin: Option<TagName>,
    /// What a cluster has reported, with the day on which it stopped listing it.
    pub reported: BTreeMap<Used, Option<u64>>,
    pub reported_at: Option<u64>,
    /// When the reporter's grant ends, if it does.
    pub grant_ends: Option<u64>,
    /// The images that are reported by digest, until a user deletes anything. They must stay pullable without a tag.
    pub running: BTreeSet<Image>,
    pub rules: Vec<Rule>,
    pub restorable: BTreeMap<TagName, Deleted>,
    /// The image on which this registry and the upstream last agreed.
    pub synced: BTreeMap<TagName, Image>,
}

impl Model {
    pub fn set(&mut self, name: TagName, image: Image, origin: Origin, time: Option<u64>) {
        let tag = Tag {
            image,
            origin,
            time,
        };
        self.tags.insert(name, tag);
        self.restorable.remove(name);
        if origin != Origin::Cached {
            self.complete.insert(image);
        }
    }

    pub fn delete(&mut self, name: TagName) {
        let tag = self.tags.remove(name).unwrap();
        if tag.origin != Origin::Cached {
            let signatures = self.signatures.get(&tag.image).cloned().unwrap_or_default();
            let deleted = Deleted {
                tag,
                signatures,
                at: self.now,
            };
            self.restorable.insert(name, deleted);
        }
    }

    pub fn report(&mut self, listing: &[Used]) {
        self.reported_at = Some(self.now);
        let today = self.now / DAY_MS;
        for used in listing {
            if self.reported.contains_key(used) || self.grant_ends.is_none_or(|end| end > self.now)
            {
                self.reported.insert(*used, None);
            }
        }
        self.reported.retain(|used, since| {
            let exists = match used {
                Used::Tag(name) => self.tags.contains_key(name),
                Used::Digest(image) => self.complete.contains(image),
            };
            listing.contains(used) || exists && *since.get_or_insert(today) + GRACE_DAYS >= today
        });
        self.running
            .retain(|image| self.reported.contains_key(&Used::Digest(*image)));
    }

    /// Drops the guarantees that have ended.
    pub(crate) fn expire(&mut self) {
        self.holds.retain(|_, until| *until > self.now);
        self.restorable.retain(|name, deleted| {
            self.reported.contains_key(&Used::Tag(name))
                || self.reported.contains_key(&Used::Digest(deleted.tag.image))
                || deleted.at / DAY_MS + BIN_DAYS > self.now / DAY_MS
        });
        let needed = |image: &Image| {
            self.running.contains(image)
                || self.holds.contains_key(image)
                || self.tags.values().any(|tag| tag.image == *image)
        };
        self.complete.retain(needed);
        self.signatures.retain(|image, _| needed(image));
        self.pulls.retain(|image, _| needed(image));
    }

    /// Returns whether a hold or pin forbids every deletion of the tag.
    pub fn is_protected(&self, name: TagName) -> bool {
        self.pin == Some(name)
            || self
                .holds
                .keys()
                .any(|held| held.parts().contains(&self.tags[name].image))
    }

    /// Returns whether a report forbids the automatic deletion of the tag.
    pub fn is_reported(&self, name: TagName) -> bool {
        self.reported.contains_key(&Used::Tag(name))
            || self
                .reported
                .contains_key(&Used::Digest(self.tags[name].image))
    }

    /// Returns whether the tag was pushed after a report that is overdue.
    pub fn is_unreported(&self, name: TagName) -> bool {
        let tag = self.tags[name];
        tag.origin == Origin::Pushed
            && self.grant_ends.is_none_or(|end| end > self.now)
            && self
                .reported_at
                .is_some_and(|at| at + OVERDUE_MS < self.now && tag.time > Some(at))
    }

    pub(crate) fn was_pulled(&self, name: TagName, days: u64) -> bool {
        self.pulls
            .get(&self.tags[name].image)
            .is_some_and(|at| at + days * DAY_MS > self.now)
    }

    pub(crate) fn is_retained(&self, name: TagName) -> bool {
        self.rules.is_empty() || self.rules.iter().any(|rule| self.keeps(*rule, name))
    }

    fn keeps(&self, rule: Rule, name: TagName) -> bool {
        let tag = self.tags[name];
        let images = |is_ahead: &dyn Fn(TagName, &Tag) -> bool| {
            let ahead = self.tags.iter().filter(|(name, tag)| is_ahead(name, tag));
            let images: BTreeSet<Image> = ahead.map(|(_, tag)| tag.image).collect();
            images.len()
        };
        let is_recent = |days: u64| tag.time.map(|time| time + days * DAY_MS > self.now);
        match rule {
            Rule::Newest(count) => {
                let competes =
                    |other: &Tag| tag.origin != Origin::Pushed || other.origin == Origin::Pushed;
                tag.time.is_none()
                    || images(&|_, other| competes(other) && other.time > tag.time) < count
            }
            Rule::Highest(count) => {
                let rank = RELEASES.iter().position(|release| *release == name);
                rank.is_some_and(|rank| {
                    images(&|other, _| RELEASES[..rank].contains(&other)) < count
                })
            }
            Rule::Pushed(days) => is_recent(days).unwrap_or(true),
            Rule::Pulled(days) => self.was_pulled(name, days) || is_recent(days) == Some(true),
        }
    }
}
