//! Approximates regular expressions and doublestar patterns with tag globs, as a lower and an upper
//! bound on the set of matching tags.

use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Class, Hir, HirKind, Look, Repetition};

use crate::transfer::translate::patterns;
use crate::transfer::translate::rule::{any_tag, distinct};

const MAX_GLOBS: usize = 64;
const MAX_TAG_LENGTH: usize = 128;
/// A class or a repetition with more alternatives becomes a wildcard, to keep rules readable.
const MAX_ALTERNATIVES: usize = 4;

/// Bounds on the tags that a pattern matches. During conversion, globs also contain `^` and `$`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TagBounds {
    /// The pattern matches every tag that these globs match.
    pub certain: Vec<String>,
    /// The pattern matches no tag outside these globs.
    pub possible: Vec<String>,
}

impl TagBounds {
    /// Bounds for a pattern that could not be read.
    pub fn unknown() -> TagBounds {
        TagBounds::at_most("*")
    }

    /// Converts an unanchored RE2 expression.
    pub fn from_regex(regex: &str) -> TagBounds {
        // Inside a class these are set operations to this parser, but literals to RE2.
        let mut classes = regex.split(']').filter_map(|part| part.split_once('['));
        let is_ambiguous = classes.any(|(_, class)| {
            let class = class.replace("[:", "");
            ["&&", "--", "~~", "["]
                .iter()
                .any(|operator| class.contains(operator))
        });
        let mut parser = ParserBuilder::new().unicode(false).utf8(false).build();
        let tags = match parser.parse(regex) {
            Ok(hir) if !is_ambiguous => TagBounds::from_hir(&hir),
            _ => return TagBounds::unknown(),
        };
        let [certain, possible] = [tags.certain, tags.possible].map(|globs| {
            globs
                .iter()
                .filter_map(|glob| resolve_anchors(glob))
                .collect()
        });
        TagBounds::bounded(certain, possible)
    }

    pub fn from_doublestar(pattern: &str) -> TagBounds {
        match patterns::expand_braces(pattern) {
            // Versions of doublestar disagree on whether `[!a]` is a negation.
            Some(globs) if !pattern.contains("[!") => TagBounds::union(
                globs
                    .iter()
                    .map(|glob| TagBounds::from_regex(&patterns::regex(glob))),
            ),
            _ => TagBounds::unknown(),
        }
    }

    pub fn union(parts: impl Iterator<Item = TagBounds>) -> TagBounds {
        parts.fold(TagBounds::none(), |all, part| {
            TagBounds::bounded(
                [all.certain, part.certain].concat(),
                [all.possible, part.possible].concat(),
            )
        })
    }

    /// Returns whether the globs match exactly the same tags as the pattern.
    pub fn is_exact(&self) -> bool {
        self.certain == self.possible
    }

    fn none() -> TagBounds {
        TagBounds::bounded(Vec::new(), Vec::new())
    }

    fn exactly(glob: &str) -> TagBounds {
        TagBounds::bounded(vec![glob.to_owned()], vec![glob.to_owned()])
    }

    fn at_most(glob: &str) -> TagBounds {
        TagBounds::bounded(Vec::new(), vec![glob.to_owned()])
    }

    /// Builds the bounds, replacing one that has grown too large with its trivial value.
    fn bounded(certain: Vec<String>, possible: Vec<String>) -> TagBounds {
        let within_limits = |globs: &[String]| {
            let is_short = globs.iter().all(|glob| glob.len() <= MAX_TAG_LENGTH);
            (is_short && globs.len() <= MAX_GLOBS).then(|| distinct(globs))
        };
        TagBounds {
            certain: within_limits(&certain).unwrap_or_default(),
            possible: within_limits(&possible).unwrap_or_else(any_tag),
        }
    }

    /// Returns the bounds for the concatenation of two patterns.
    fn followed_by(&self, next: &TagBounds) -> TagBounds {
        let product = |heads: &[String], tails: &[String]| {
            heads
                .iter()
                .flat_map(|head| tails.iter().map(move |tail| format!("{head}{tail}")))
                .collect()
        };
        TagBounds::bounded(
            product(&self.certain, &next.certain),
            product(&self.possible, &next.possible),
        )
    }

    fn from_hir(hir: &Hir) -> TagBounds {
        match hir.kind() {
            HirKind::Empty => TagBounds::exactly(""),
            HirKind::Literal(literal) if literal.0.iter().all(is_tag_byte) => {
                TagBounds::exactly(&String::from_utf8_lossy(&literal.0))
            }
            HirKind::Literal(_) => TagBounds::none(),
            HirKind::Class(class) => TagBounds::from_class(class),
            HirKind::Look(Look::Start) => TagBounds::exactly("^"),
            HirKind::Look(Look::End) => TagBounds::exactly("$"),
            HirKind::Look(_) => TagBounds::at_most(""),
            HirKind::Repetition(repetition) => TagBounds::from_repetition(repetition),
            HirKind::Capture(group) => TagBounds::from_hir(&group.sub),
            HirKind::Concat(parts) => parts.iter().fold(TagBounds::exactly(""), |head, part| {
                head.followed_by(&TagBounds::from_hir(part))
            }),
            HirKind::Alternation(parts) => TagBounds::union(parts.iter().map(TagBounds::from_hir)),
        }
    }

    fn from_class(class: &Class) -> TagBounds {
        let contains = |byte: &u8| match class {
            Class::Bytes(class) => class
                .iter()
                .any(|range| (range.start()..=range.end()).contains(byte)),
            Class::Unicode(class) => class
                .iter()
                .any(|range| (range.start()..=range.end()).contains(&char::from(*byte))),
        };
        let (members, others): (Vec<u8>, Vec<u8>) =
            (0..128).filter(is_tag_byte).partition(contains);
        if others.is_empty() {
            TagBounds::exactly("?")
        } else if members.len() > MAX_ALTERNATIVES {
            TagBounds::at_most("?")
        } else {
            TagBounds::union(
                members
                    .iter()
                    .map(|byte| TagBounds::exactly(&char::from(*byte).to_string())),
            )
        }
    }

    fn from_repetition(repetition: &Repetition) -> TagBounds {
        let (item, min) = (
            TagBounds::from_hir(&repetition.sub),
            repetition.min as usize,
        );
        let times =
            |count| (0..count).fold(TagBounds::exactly(""), |head, _| head.followed_by(&item));
        match repetition.max.map(|max| max as usize) {
            _ if min > MAX_TAG_LENGTH => TagBounds::unknown(),
            Some(max) if max - min < MAX_ALTERNATIVES => TagBounds::union((min..=max).map(times)),
            None if item == TagBounds::exactly("?") => {
                times(min).followed_by(&TagBounds::exactly("*"))
            }
            _ => times(min).followed_by(&TagBounds::bounded(vec![String::new()], any_tag())),
        }
    }
}

fn is_tag_byte(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || b"_.-".contains(byte)
}

/// Turns a search pattern into a glob for the whole tag. Returns `None` if no tag can match.
fn resolve_anchors(search: &str) -> Option<String> {
    let padded = format!("*{search}*");
    let (before, rest) = padded.rsplit_once('^').unwrap_or(("", &padded));
    let (glob, after) = rest.split_once('$').unwrap_or((rest, ""));
    let can_match =
        before.chars().all(|c| "*^".contains(c)) && after.chars().all(|c| "*$".contains(c));
    let mut glob: Vec<char> = glob.chars().collect();
    glob.dedup_by(|next, previous| *next == '*' && *previous == '*');
    match String::from_iter(glob).as_str() {
        _ if !can_match => None,
        // Tags are never empty.
        "" => None,
        "?*" | "*?*" => Some("*".to_owned()),
        glob => Some(glob.to_owned()),
    }
}
