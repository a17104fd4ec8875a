//! Which tags a policy keeps, and which go.
//!
//! What must stay true: while a region is cut off, nobody knows what is pulled there, and no tag goes for not being pulled.

use crate::metadata::View;
use crate::oci::{Digest, RepositoryName, Tag, subject_of_tag};
use crate::policy::{Fate, Keep, Prefix, TagFacts};
use crate::proto::state::v1 as pb;
use std::collections::HashMap;
use std::io;

/// More tags than that of one prefix, and more than one in so many, do not go by themselves.
const MOST_ALONE: usize = 10;
const ONE_IN: usize = 5;
/// Tags of one plan.
pub const MOST_TAGS: usize = 500_000;
const PAGE: usize = 1000;

/// A tag, and what becomes of it.
#[derive(Clone, Debug)]
pub struct Judged {
    pub tag: Tag,
    pub digest: Digest,
    pub index: u64,
    pub pulled_at_ms: u64,
    pub fate: Fate,
}

/// Of one repository.
#[derive(Clone, Debug)]
pub struct Plan {
    pub repository: RepositoryName,
    pub keep: Keep,
    /// The prefix whose policy that is; None: nobody set any.
    pub from: Option<String>,
    pub tags: Vec<Judged>,
}

impl Plan {
    pub fn going(&self) -> impl Iterator<Item = &Judged> {
        self.tags.iter().filter(|tag| tag.fate == Fate::Goes)
    }
}

/// Does so much of a prefix go that a person should say so?
pub fn is_much(going: usize, all: usize) -> bool {
    going > MOST_ALONE && going * ONE_IN > all
}

/// None: there are more tags than one plan is for.
pub fn plan(view: &View, prefix: &Prefix, now_ms: u64) -> io::Result<Option<Vec<Plan>>> {
    let knows_pulls = !view.nodes()?.iter().any(|node| node.gone);
    let (mut plans, mut left) = (Vec::new(), MOST_TAGS);
    for repository in view.repositories_under(prefix)? {
        let policy = view.policy(&(&repository).into())?;
        let keep = policy.keep.value;
        let pulls = match keep.asks_for_pulls() {
            true => view.pulls(&repository)?,
            false => HashMap::new(),
        };
        let mut facts = Vec::new();
        let mut records = Vec::new();
        let mut after: Option<String> = None;
        loop {
            let page = view.tag_records(&repository, after.as_deref(), PAGE)?;
            if page.len() > left {
                return Ok(None);
            }
            left -= page.len();
            after = page.last().map(|(tag, _)| tag.clone());
            let is_last = page.len() < PAGE;
            for (tag, record) in page {
                let (Ok(tag), Ok(digest)) = (tag.parse(), record.digest.parse()) else {
                    continue;
                };
                let pulled_at_ms = pulls.get(&digest).copied().unwrap_or(0);
                records.push(record);
                facts.push(TagFacts {
                    tag,
                    digest,
                    moved_at_ms: records[facts.len()].moved_at_ms,
                    pulled_at_ms,
                });
            }
            if is_last {
                break;
            }
        }
        let on_hold = view.on_hold(&repository)?;
        let fates = keep.judge(&facts, now_ms, knows_pulls);
        let mut tags = Vec::new();
        for ((facts, record), mut fate) in facts.into_iter().zip(records).zip(fates) {
            if fate == Fate::Goes && policy.immutable.value.holds(&facts.tag) {
                fate = Fate::Stays("immutable".to_owned());
            }
            if let (false, Some(subject)) = (keep.is_all(), subject_of_tag(facts.tag.as_str())) {
                fate = match view.has_manifest(&repository, &subject)? {
                    true => Fate::Stays("its image stays".to_owned()),
                    false => Fate::Goes,
                };
            }
            if fate == Fate::Goes && on_hold.contains(&facts.digest) {
                fate = Fate::Stays("on hold".to_owned());
            }
            tags.push(Judged {
                tag: facts.tag,
                digest: facts.digest,
                index: record.index,
                pulled_at_ms: facts.pulled_at_ms,
                fate,
            });
        }
        plans.push(Plan {
            repository,
            keep,
            from: policy.keep.from,
            tags,
        });
    }
    Ok(Some(plans))
}

pub fn due(tag: &Judged) -> pb::DueTag {
    pb::DueTag {
        tag: tag.tag.to_string(),
        index: tag.index,
        pulled_at_ms: tag.pulled_at_ms,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_go_only_when_a_person_says_so() {
        assert!(!is_much(10, 10), "a few always may");
        assert!(is_much(11, 54) && !is_much(11, 55));
    }
}
