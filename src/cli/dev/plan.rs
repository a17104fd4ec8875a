//! Computes the layout of a `dev` cluster: its regions, ports and command lines.
//!
//! Conflicting settings, busy ports and unsuitable directories are rejected before any process
//! starts.

use std::path::{Path, PathBuf};

use crate::cli::dev::arguments::Args;
use crate::cli::dev::directory::{
    Admin, DirectoryLock, claim, create_arbiter_directory, load_or_create_admin, lock,
    remove_regions,
};
use crate::cli::dev::settings::MAX_VOTERS;
use crate::cli::dev::settings::{ProxyConfig, Settings};
use crate::cli::output::quoted;
use crate::client::Failure;

/// Everything needed to start a `dev` cluster. Holds the lock on its data directory.
pub struct Plan {
    pub executable: PathBuf,
    /// The data directory. Absolute, so that the commands work from any directory.
    pub dir: PathBuf,
    pub regions: Vec<Region>,
    /// One latency proxy per region, or none without `--rtt`.
    pub proxies: Vec<ProxyConfig>,
    /// The initial admin, if authentication is enabled.
    pub admin: Option<Admin>,
    /// The directory that stands in for the arbiter's bucket, if the cluster has one.
    pub arbiter: Option<PathBuf>,
    /// Prevents a second `dev` from using the same data directory.
    _lock: DirectoryLock,
}

/// One region's listener ports, command line and paths.
pub struct Region {
    pub name: String,
    pub registry_port: u16,
    pub peer_port: u16,
    pub ops_port: u16,
    /// The `roadstead serve` command line, which also works when run by hand without `dev`.
    pub command: Vec<String>,
    pub log: PathBuf,
    pub data_dir: PathBuf,
}

impl Plan {
    /// Validates the arguments, then locks and prepares the data directory.
    pub async fn prepare(args: &Args) -> Result<Plan, Failure> {
        let executable = std::env::current_exe()
            .map_err(|error| Failure::failed("locate the roadstead executable", &error))?;
        let dir = claim(&args.data_dir)?;
        let lock = lock(&dir)?;
        let settings = Settings::resolve(args, &dir)?;
        settings.wait_for_ports().await?;
        if args.fresh {
            remove_regions(&dir)?;
        }
        settings.save(&dir)?;
        let admin = args.auth.then(|| load_or_create_admin(&dir)).transpose()?;
        let arbiter = settings
            .has_arbiter
            .then(|| create_arbiter_directory(&dir))
            .transpose()?;
        let regions = (0..settings.regions)
            .map(|i| Region::new(&executable, &dir, settings, i, args.auth))
            .collect();
        Ok(Plan {
            executable,
            dir,
            regions,
            proxies: settings.proxies(),
            admin,
            arbiter,
            _lock: lock,
        })
    }

    #[cfg(test)]
    pub fn for_test(dir: &Path, regions: u16) -> Plan {
        let settings = Settings {
            regions,
            base_port: 5000,
            has_arbiter: false,
            rtt_ms: 0,
        };
        let executable = PathBuf::from("/usr/bin/roadstead");
        Plan {
            regions: (0..regions)
                .map(|i| Region::new(&executable, dir, settings, i, false))
                .collect(),
            proxies: Vec::new(),
            admin: None,
            arbiter: None,
            executable,
            dir: dir.to_owned(),
            _lock: lock(dir).expect("the test directory is not locked"),
        }
    }

    /// Returns the shell command that runs a `dev` subcommand against this cluster.
    pub fn dev_command(&self, subcommand: &str) -> String {
        format!(
            "{} dev {subcommand} --data-dir {}",
            quoted(&self.executable),
            quoted(&self.dir)
        )
    }
}

impl Region {
    fn new(executable: &Path, dir: &Path, settings: Settings, i: u16, auth: bool) -> Region {
        let name = format!("r{}", i + 1);
        let port = |offset| settings.port(offset, i);
        let (registry_port, peer_port, ops_port) = (port(0), port(10), port(20));
        let data_dir = dir.join(&name);
        let mut command = vec![
            executable.display().to_string(),
            "serve".to_owned(),
            "--dev".to_owned(),
            format!("--region={name}"),
            format!("--data-dir={}", data_dir.display()),
            format!("--registry-listen=127.0.0.1:{registry_port}"),
            format!("--peer-listen=127.0.0.1:{peer_port}"),
            format!("--ops-listen=127.0.0.1:{ops_port}"),
            format!("--raft-profile={}", settings.raft_profile()),
        ];
        if settings.rtt_ms > 0 {
            let port = settings.advertised_port(i);
            command.push(format!("--peer-advertise=127.0.0.1:{port}"));
        }
        if i >= MAX_VOTERS {
            command.push("--role=learner".to_owned());
        }
        if !auth {
            command.insert(2, "--no-auth".to_owned());
        }
        command.push(match i {
            0 => "--bootstrap".to_owned(),
            _ => format!("--join=127.0.0.1:{}", settings.advertised_port(0)),
        });
        Region {
            name,
            registry_port,
            peer_port,
            ops_port,
            command,
            log: data_dir.join("log"),
            data_dir,
        }
    }

    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.registry_port)
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};

    use super::*;

    fn args(dir: &Path, regions: Option<u16>, base_port: u16) -> Args {
        Args {
            regions,
            base_port: Some(base_port),
            data_dir: dir.to_owned(),
            fresh: false,
            rtt: None,
            arbiter: false,
            auth: false,
            command: None,
        }
    }

    /// Returns a free base port at or above `from`. Each test uses its own range, below the
    /// kernel's ephemeral ports.
    fn free_base_port(from: u16) -> u16 {
        let is_free = |base| {
            let settings = Settings {
                regions: 7,
                base_port: base,
                has_arbiter: false,
                rtt_ms: 0,
            };
            settings.busy_port().is_none()
        };
        // Concurrent test runs start at different ports.
        let offset = (std::process::id() % 19) as u16 * 40;
        (from + offset..from + 900)
            .step_by(30)
            .find(|base| is_free(*base))
            .expect("free ports")
    }

    async fn refusal_message(args: &Args) -> String {
        match Plan::prepare(args).await {
            Ok(_) => panic!("{args:?} was accepted"),
            Err(failure) => failure.message().to_owned(),
        }
    }

    #[tokio::test]
    async fn assigns_ports_and_command_to_each_region() {
        let dir = tempfile::tempdir().unwrap();
        let base = free_base_port(31_000);
        let plan = Plan::prepare(&args(dir.path(), Some(2), base))
            .await
            .unwrap();
        let second = &plan.regions[1];
        assert_eq!(
            (second.registry_port, second.peer_port, second.ops_port),
            (base + 1, base + 11, base + 21)
        );
        assert_eq!(plan.regions[0].command.last().unwrap(), "--bootstrap");
        assert_eq!(
            *second.command.last().unwrap(),
            format!("--join=127.0.0.1:{}", base + 10)
        );
        assert!(Path::new(&second.command[0]).is_absolute());
    }

    #[tokio::test]
    async fn existing_data_requires_same_settings_and_lock() {
        let dir = tempfile::tempdir().unwrap();
        let base = free_base_port(29_000);
        let first = Plan::prepare(&args(dir.path(), Some(2), base)).await;
        drop(first.unwrap());
        let message = refusal_message(&args(dir.path(), Some(3), base)).await;
        assert!(message.contains("--regions 2"), "{message}");
        let again = Plan::prepare(&args(dir.path(), None, base)).await.unwrap();
        assert_eq!(again.regions.len(), 2);
        let message = refusal_message(&args(dir.path(), None, base)).await;
        assert!(message.contains("another `roadstead dev`"));
    }

    #[test]
    fn an_arbiter_needs_two_regions_and_is_remembered() {
        let dir = tempfile::tempdir().unwrap();
        let resolve = |regions, arbiter| {
            let args = Args {
                arbiter,
                ..args(dir.path(), regions, 5000)
            };
            Settings::resolve(&args, dir.path())
        };
        assert!(resolve(Some(3), true).is_err());
        assert_eq!(resolve(None, true).unwrap().regions, 2);
        resolve(Some(2), false).unwrap().save(dir.path()).unwrap();
        assert!(!resolve(None, false).unwrap().has_arbiter);
        resolve(None, true).unwrap().save(dir.path()).unwrap();
        assert!(resolve(None, false).unwrap().has_arbiter);
    }

    #[tokio::test]
    async fn rejects_busy_port_and_unrelated_directory() {
        let dir = tempfile::tempdir().unwrap();
        let base = free_base_port(30_000);
        let _busy = TcpListener::bind((Ipv4Addr::LOCALHOST, base + 11)).unwrap();
        let message = refusal_message(&args(dir.path(), Some(2), base)).await;
        assert_eq!(
            message,
            format!("port {} (peer listener of r2) is in use", base + 11)
        );
        let unrelated = tempfile::tempdir().unwrap();
        std::fs::write(unrelated.path().join("thesis.tex"), "").unwrap();
        let message = refusal_message(&args(unrelated.path(), Some(1), base)).await;
        assert!(message.contains("is not empty"));
    }
}
