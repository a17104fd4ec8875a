//! Runs the commands that the manual and `roadstead dev` print.

mod dev_command;
mod drill_timer;
mod guide_steps;
mod operations;
mod production;
mod runbooks;
mod tutorial;
