//! `roadstead manual`: generates a manual page for each command from the `--help` definitions.
//!
//! The command is hidden because only packagers need it. Release archives include the pages.

use std::path::PathBuf;

use crate::client::Failure;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Output directory; must already exist
    dir: PathBuf,
}

pub fn run(args: &Args, root: clap::Command) -> Result<(), Failure> {
    let written = clap_mangen::generate_to(root, &args.dir);
    written.map_err(|error| Failure::file("write the manual pages to", &args.dir, &error))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::command::Cli;

    #[test]
    fn generates_page_for_each_visible_command() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().to_owned();
        run(&Args { dir: dir.clone() }, Cli::command()).unwrap();
        let page = |name: &str| std::fs::read_to_string(dir.join(name));
        let root = page("roadstead.1").unwrap();
        assert!(root.contains("replicated container registry"));
        let region_add = page("roadstead-region-add.1").unwrap();
        assert!(region_add.contains("advertise"));
        assert!(page("roadstead-manual.1").is_err(), "the command is hidden");
        let missing_dir = Args { dir: dir.join("x") };
        let failure = run(&missing_dir, Cli::command()).unwrap_err();
        assert!(failure.message().contains("manual pages"));
    }
}
