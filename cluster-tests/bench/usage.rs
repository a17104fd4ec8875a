//! Reads the memory, CPU time and disk space that a server uses.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;

use crate::harness::damage::PROBE_NAME;
use crate::harness::images::run_checked;

/// The unit of the CPU times in `/proc`, which is the same on all common architectures.
const TICKS_PER_SECOND: f64 = 100.0;

/// Returns a field of `/proc/PID/status`, such as `VmRSS`, in MiB.
pub fn proc_status_mib(pid: u32, field: &str) -> f64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("a running process");
    let kib = text.lines().find_map(|entry| {
        let value = entry.strip_prefix(field)?.strip_prefix(':')?;
        value.trim().strip_suffix(" kB")?.parse::<f64>().ok()
    });
    kib.expect("the field exists") / 1024.0
}

/// Resets `VmHWM`, the peak resident size of a process, to its current resident size.
pub fn reset_peak_rss(pid: u32) {
    std::fs::write(format!("/proc/{pid}/clear_refs"), "5").expect("reset the peak resident size");
}

struct Process {
    pid: u32,
    parent: u32,
    /// User and system time.
    ticks: u64,
}

fn read_process(dir: &Path) -> Option<Process> {
    let pid = dir.file_name()?.to_str()?.parse().ok()?;
    let stat = std::fs::read_to_string(dir.join("stat")).ok()?;
    // The fields that follow the program name, which can contain spaces.
    let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
    Some(Process {
        pid,
        parent: fields[1].parse().ok()?,
        ticks: fields[11].parse::<u64>().ok()? + fields[12].parse::<u64>().ok()?,
    })
}

/// Returns the CPU time of a process and its running children, such as nginx's workers.
pub fn cpu_seconds(pid: u32) -> f64 {
    let entries = std::fs::read_dir("/proc").expect("list processes");
    let processes = entries.filter_map(|entry| read_process(&entry.ok()?.path()));
    let family = processes.filter(|process| process.pid == pid || process.parent == pid);
    family.map(|process| process.ticks).sum::<u64>() as f64 / TICKS_PER_SECOND
}

/// Returns the disk space that is allocated to a file or directory tree, which must not change.
pub fn allocated_bytes(path: &Path) -> f64 {
    let metadata = path.symlink_metadata().expect("file metadata");
    let mut bytes = (metadata.blocks() * 512) as f64;
    if metadata.is_dir() {
        for entry in std::fs::read_dir(path).expect("list a directory") {
            let child = entry.expect("a directory entry").path();
            if !child.ends_with(PROBE_NAME) {
                bytes += allocated_bytes(&child);
            }
        }
    }
    bytes
}

/// Returns the private memory of a process and its children, in MiB.
pub fn family_mib(pid: u32) -> f64 {
    let entries = std::fs::read_dir("/proc").expect("list processes");
    let processes = entries.filter_map(|entry| read_process(&entry.ok()?.path()));
    let family = processes.filter(|process| process.pid == pid || process.parent == pid);
    family
        .map(|process| proc_status_mib(process.pid, "RssAnon"))
        .sum()
}

/// Returns the bytes that a process has read from files, in MiB.
pub fn read_mib(pid: u32) -> f64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/io")).expect("a running process");
    let bytes = text
        .lines()
        .find_map(|line| line.strip_prefix("rchar: ")?.parse::<f64>().ok());
    bytes.expect("the field exists") / f64::from(1 << 20)
}

/// Returns the data in the kernel's buffers for the connections that a listener has accepted, in MiB.
fn socket_mib(address: &str) -> f64 {
    let sockets = run_checked(Command::new("ss").args(["-Htmn", "src", address]));
    // `r` is the receive queue, and `w` the send queue.
    let queued = sockets
        .split(['(', ','])
        .filter_map(|field| field.strip_prefix(['r', 'w'])?.parse::<f64>().ok());
    queued.sum::<f64>() / f64::from(1 << 20)
}

/// Runs `work`, and also returns the peak of [`socket_mib`], which is sampled every second.
pub fn peak_socket_mib<T>(address: &str, work: impl FnOnce() -> T) -> (T, f64) {
    let (running, ended) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        let peak = scope.spawn(move || {
            let is_running = || {
                ended.recv_timeout(Duration::from_secs(1)) == Err(mpsc::RecvTimeoutError::Timeout)
            };
            std::iter::from_fn(|| is_running().then(|| socket_mib(address))).fold(0.0, f64::max)
        });
        let result = work();
        drop(running);
        (result, peak.join().expect("sample the sockets"))
    })
}

/// A control group with a memory limit. Needs root. Drop it after its process has ended.
pub struct MemoryLimit(std::path::PathBuf);

impl MemoryLimit {
    pub fn of(pid: u32, bytes: u64) -> MemoryLimit {
        let groups = std::fs::read_to_string("/proc/self/cgroup").expect("list control groups");
        let (parent, file) = match groups.lines().find_map(|line| line.split_once(":memory:")) {
            Some((_, own)) => (format!("/memory{own}"), "memory.limit_in_bytes"),
            None => (String::new(), "memory.max"),
        };
        let group = MemoryLimit(format!("/sys/fs/cgroup{parent}/roadstead-bench-{pid}").into());
        std::fs::create_dir(&group.0).expect("create a control group");
        std::fs::write(group.0.join(file), bytes.to_string()).expect("set the limit");
        std::fs::write(group.0.join("cgroup.procs"), pid.to_string()).expect("move the process");
        group
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir(&self.0);
    }
}
