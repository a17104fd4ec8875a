//! Checks translated policies against models of the registries that they come from.

mod examples;
mod fixtures;
mod generated;
mod reference;
