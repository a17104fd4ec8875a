//! Combines the conditions of every subject.

use std::io;

use crate::health::stored::{admission, deletion, integrations, placement};
use crate::model::conditions::Condition;
use crate::state::query::View;

pub(in crate::health) fn conditions(view: &View) -> io::Result<Vec<Condition>> {
    let mut all = Vec::new();
    admission::check(view, &mut all)?;
    deletion::check(view, &mut all)?;
    integrations::check(view, &mut all)?;
    placement::check(view, &mut all)?;
    Ok(all)
}
