//! Stores keyless signers. The admin API validates their trusted roots, because the result depends on
//! the version of a library.
//!
//! A record is the signer's rules as one line of JSON, a newline, and the text of its trusted roots.

use std::io;

use crate::db::decode::invalid;
use crate::model::policy::{KeylessSigner, Prefix, SignerRules, Trust, Unsigned};
use crate::model::proto::state::v1 as pb;
use crate::model::wire::Wire;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::refusal;
use crate::state::machine::version::VERSION_WITH_SAFE_DEFAULTS;

const MAX_SIGNERS: usize = 200;

impl Apply<'_> {
    pub(crate) fn signers(&self) -> io::Result<Vec<KeylessSigner>> {
        let mut signers = Vec::new();
        for (key, value) in self.tx.scan(keys::SIGNERS)? {
            let (rules, roots) = value.into_value()?;
            signers.push(KeylessSigner {
                name: String::from_utf8_lossy(&key[1..]).into_owned(),
                rules,
                roots,
            });
        }
        Ok(signers)
    }

    pub(crate) fn set_signer(&mut self, set: &pb::SetSigner) -> Decision {
        let key = keys::signer(&set.name);
        let Some(pb::Signer { rules, roots }) = &set.signer else {
            self.tx.delete(keys::managed(&key));
            self.tx.delete(key);
            return Ok(DONE);
        };
        let rules = SignerRules::from_wire(rules.clone());
        rules
            .prefix
            .parse::<Prefix>()
            .map_err(|_| refusal::not_a("prefix"))?;
        if !self.tx.has(&key)? && self.tx.scan(keys::SIGNERS)?.len() >= MAX_SIGNERS {
            return Err(refusal::too_many(MAX_SIGNERS, "signers").into());
        }
        self.tx.put(key, &(rules, roots.clone()));
        Ok(DONE)
    }

    /// Runs `set` as a command of its own. A configuration is checked after its last step instead.
    pub(crate) fn set_signer_checked(&mut self, set: &pb::SetSigner) -> Decision {
        self.atomically(|apply| {
            let before = apply.signers()?;
            let result = apply.set_signer(set)?;
            apply.check_signatures_enforced(&before).map(|()| result)
        })
    }

    /// Fails if `unsigned=refuse` has lost its effect somewhere because the signers differ from `before`.
    /// With safe defaults, such a prefix refuses pulls instead.
    pub(crate) fn check_signatures_enforced(&self, before: &[KeylessSigner]) -> Decision<()> {
        let after = self.signers()?;
        if after == before || self.supports(VERSION_WITH_SAFE_DEFAULTS)? {
            return Ok(());
        }
        let policies = self
            .tx
            .scan(keys::POLICIES)?
            .into_iter()
            .map(|(key, _)| String::from_utf8_lossy(&key[1..]).into_owned());
        for name in before
            .iter()
            .map(|it| it.rules.prefix.clone())
            .chain(policies)
        {
            let prefix: Prefix = name.parse().map_err(invalid)?;
            let policy = self.policy(&prefix)?;
            let is_open = |signers| Trust::resolve(&prefix, &policy, signers).is_empty();
            if policy.unsigned.value == Unsigned::Refuse && is_open(&after) && !is_open(before) {
                return Err(refusal::last_signer(name).into());
            }
        }
        Ok(())
    }
}
