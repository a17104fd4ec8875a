//! Freezes, which stop every change to the images under a prefix, except cache fills and scan reports.

use std::io;

use crate::model::policy::{Prefix, TEST_REPOSITORY, ancestors};
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::refusal::{self, Refusal};

const MAX_FREEZES: usize = 1000;

impl Apply<'_> {
    pub(crate) fn set_frozen(&mut self, set: &pb::SetFrozen) -> Decision {
        let pb::SetFrozen { prefix, is_frozen } = set;
        let key = keys::frozen(
            prefix
                .parse::<Prefix>()
                .map_err(|_| refusal::bad_policy())?
                .as_str(),
        );
        if !is_frozen {
            self.tx.delete(key);
        } else if self.tx.has(&key)? || self.tx.scan(keys::frozen(""))?.len() < MAX_FREEZES {
            self.tx.mark(key);
        } else {
            return Err(refusal::too_many(MAX_FREEZES, "frozen prefixes").into());
        }
        Ok(DONE)
    }

    /// Returns the longest frozen prefix of `name`. A freeze of `*` exempts the test repository, so
    /// that test pushes keep working.
    pub(crate) fn frozen_by<'n>(&self, name: &'n str) -> io::Result<Option<&'n str>> {
        for prefix in ancestors(name).filter(|prefix| name != TEST_REPOSITORY || *prefix != "*") {
            if self.tx.has(keys::frozen(prefix))? {
                return Ok(Some(prefix));
            }
        }
        Ok(None)
    }

    pub(crate) fn freeze_refusal(&self, name: &str) -> io::Result<Option<Refusal>> {
        Ok(self
            .frozen_by(name)?
            .map(|prefix| refusal::frozen(name, prefix)))
    }

    pub(crate) fn check_not_frozen(&self, name: &str) -> Decision {
        self.freeze_refusal(name)?
            .map_or(Ok(DONE), |refusal| Err(refusal.into()))
    }
}
