//! Pull-through cache: the mirror configurations of real clients, and upstream logins.

mod acr;
mod mirrors;
