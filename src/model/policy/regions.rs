//! The `regions` policy: the regions that may store a repository's blobs (data residency).

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use crate::model::policy::key::Invalid;
use crate::model::topology::RegionName;

/// The value that allows every region, both in input and in storage.
const ANY: &str = "*";
/// The maximum number of regions in one policy. The names become part of a database key.
const MAX_REGIONS: usize = 32;

/// A set of allowed regions. It is never empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Regions {
    #[default]
    Any,
    Within(BTreeSet<RegionName>),
}

impl Regions {
    pub fn has(&self, region: &RegionName) -> bool {
        match self {
            Regions::Any => true,
            Regions::Within(names) => names.contains(region),
        }
    }

    /// Returns the listed regions, or `None` if every region is allowed.
    pub fn named(&self) -> Option<&BTreeSet<RegionName>> {
        match self {
            Regions::Any => None,
            Regions::Within(names) => Some(names),
        }
    }

    /// Parses the stored form. Returns `None` for an empty list, which means that the key is unset.
    pub(crate) fn from_names(names: &[String]) -> Result<Option<Regions>, Invalid> {
        match names {
            [] => Ok(None),
            names => names.join(",").parse().map(Some),
        }
    }

    pub(crate) fn to_names(&self) -> Vec<String> {
        match self {
            Regions::Any => vec![ANY.to_owned()],
            Regions::Within(names) => names.iter().map(RegionName::to_string).collect(),
        }
    }
}

impl fmt::Display for Regions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.to_names().join(","))
    }
}

impl FromStr for Regions {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Regions, Invalid> {
        if text == ANY {
            return Ok(Regions::Any);
        }
        let names: Result<BTreeSet<RegionName>, _> = text.split(',').map(str::parse).collect();
        let names = names.map_err(|error| {
            Invalid(format!(
                "regions must be a list of region names such as eu-west,eu-north, or * for all regions: {error}"
            ))
        })?;
        match names.len() {
            0..=MAX_REGIONS => Ok(Regions::Within(names)),
            n => Err(Invalid(format!(
                "regions must list at most {MAX_REGIONS} names, not {n}"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sorts_deduplicates_and_validates_names() {
        let regions: Regions = "r2,r1,r2".parse().unwrap();
        assert_eq!(regions.to_string(), "r1,r2");
        assert_eq!(Regions::from_names(&regions.to_names()), Ok(Some(regions)));
        assert_eq!(Regions::from_names(&[]), Ok(None));
        assert_eq!("*".parse::<Regions>().unwrap().to_string(), "*");
        for bad in ["", ",", "r1,", "R1", "r1 r2", "*,r1", "r1,*", "r1\0"] {
            let error = bad.parse::<Regions>().unwrap_err().to_string();
            assert!(error.starts_with("regions"), "{bad}: {error}");
        }
        let many: Vec<String> = (0..40).map(|n| format!("r{n}")).collect();
        assert!(Regions::from_names(&many).is_err());
    }
}
