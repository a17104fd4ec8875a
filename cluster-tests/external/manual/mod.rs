//! Runs the commands that the manual and `roadstead dev` print.

mod dev_command;
mod guide_steps;
mod operations;
mod production;
mod runbooks;
mod tutorial;
