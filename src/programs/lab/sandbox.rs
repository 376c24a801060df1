//! Privileges for creating namespaces. Unprivileged users gain them in a new user namespace.
//!
//! The functions that enter namespaces affect the whole process and must run before it starts a
//! second thread, because a multithreaded process cannot enter a user namespace
//! (user_namespaces(7)).

// `unshare` has no safe form; see namespace.rs.
#![allow(unsafe_code)]

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use rustix::event::{Timespec, poll};
use rustix::fs::{StatVfsMountFlags, statvfs};
use rustix::mount::{
    MountFlags, MountPropagationFlags, mount, mount_bind, mount_bind_recursive, mount_change,
    mount_move,
};
use rustix::process::{Pid, PidfdFlags, Signal, getegid, geteuid, pidfd_open};
use rustix::thread::{ThreadNameSpaceType, UnshareFlags, move_into_thread_name_spaces};

use super::namespace::Namespace;
use super::process::{self, ProcessId};

/// The line that a holder prints once its namespaces exist.
const READY: &str = "ready";

/// How long a lab may lack its state. Creating and removing it take a moment.
const ORPHAN_LIMIT: Duration = Duration::from_secs(10);

/// Whether this process can create and enter namespaces without a user namespace.
pub fn is_privileged() -> bool {
    // CAP_NET_ADMIN and CAP_SYS_ADMIN, include/uapi/linux/capability.h.
    const NEEDED: u64 = 1 << 12 | 1 << 21;
    let Ok(status) = fs::read_to_string("/proc/self/status") else { return false };
    let line = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let effective = line.and_then(|text| u64::from_str_radix(text.trim(), 16).ok());
    geteuid().is_root() && effective.is_some_and(|effective| effective & NEEDED == NEEDED)
}

/// Moves this process into new namespaces that disappear with it and its children: a mount
/// namespace for root, and user, mount and network namespaces for other users.
///
/// # Errors
/// Fails with advice if the system does not permit it.
pub fn enter_own() -> Result<()> {
    if is_privileged() {
        unshare(UnshareFlags::NEWNS).context("creating a mount namespace")?;
    } else {
        let (user, group) = (geteuid(), getegid());
        unshare(UnshareFlags::NEWUSER | UnshareFlags::NEWNS | UnshareFlags::NEWNET)
            .map_err(|error| anyhow!(advise_user_namespaces(&error)))?;
        // user_namespaces(7): an unprivileged process must give up setgroups(2) before it may map a
        // group.
        let files = [
            ("/proc/self/setgroups", "deny".to_owned()),
            ("/proc/self/uid_map", format!("0 {user} 1")),
            ("/proc/self/gid_map", format!("0 {group} 1")),
        ];
        for (file, content) in files {
            // Under the AppArmor restriction, `unshare` succeeds and these writes fail.
            fs::write(file, content).map_err(|error| anyhow!(advise_user_namespaces(&error)))?;
        }
    }
    let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
    mount_change("/", private).map_err(|error| anyhow!(advise_user_namespaces(&error.into())))?;
    check_tun()
}

/// Checks that TAP devices can be created for pods.
///
/// # Errors
/// Fails with advice if `/dev/net/tun` is missing or inaccessible.
pub fn check_tun() -> Result<()> {
    let path = "/dev/net/tun";
    let Err(error) = File::options().read(true).write(true).open(path) else { return Ok(()) };
    let advice = if error.kind() == io::ErrorKind::PermissionDenied {
        "Make it accessible to all users, as on most systems (this grants no control over the host's \
         network):\n  sudo chmod 666 /dev/net/tun\nor run this as root."
    } else {
        "Load the driver:\n  sudo modprobe tun\nIf this is a container, start it with `--device /dev/net/tun`."
    };
    bail!("{path} cannot be opened: {error}\n{advice}")
}

/// Starts a holder: a process that keeps namespaces alive for a lab that outlives its command.
/// `program` must call [`hold`] when run with `arguments`.
///
/// # Errors
/// Fails if the holder cannot be started or cannot create its namespaces.
pub fn start_holder(program: &Path, arguments: &[&str]) -> Result<ProcessId> {
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        // An inherited stderr would keep a terminal or pipe open for the lifetime of the lab.
        .stderr(Stdio::piped())
        .spawn()
        .context("starting the process that holds the namespaces")?;
    let id =
        ProcessId::of(child.id()).context("looking up the process that holds the namespaces")?;
    let mut line = String::new();
    if let Some(stdout) = child.stdout.take() {
        BufReader::new(stdout).read_line(&mut line)?;
    }
    if line.trim_end() == READY {
        return Ok(id);
    }
    let why = String::from_utf8(child.wait_with_output()?.stderr)?;
    bail!("{}", why.trim().trim_start_matches("weft: "))
}

/// Runs the holder: enters new namespaces and sleeps until killed.
///
/// # Errors
/// Fails if the system does not permit it.
pub fn hold() -> Result<()> {
    begin_holding()?;
    loop {
        rustix::event::pause();
    }
}

/// The same for an ordinary user's lab in `dir`. If that directory is lost, as `$XDG_RUNTIME_DIR` is
/// at the last logout, nobody could remove the lab any more, so this ends its processes.
pub fn hold_lab(dir: &Path) -> Result<()> {
    let state = std::path::absolute(dir.join("lab.json"))?;
    let user_namespace = |pid| fs::read_link(format!("/proc/{pid}/ns/user")).ok();
    let outer = user_namespace(std::process::id());
    begin_holding()?;

    let mut last_seen = Instant::now();
    while last_seen.elapsed() < ORPHAN_LIMIT {
        poll(&mut [], Some(&Timespec { tv_sec: 1, tv_nsec: 0 }))?;
        if fs::exists(&state).unwrap_or(true) {
            last_seen = Instant::now();
        }
    }

    let own = user_namespace(std::process::id()).filter(|own| Some(own) != outer.as_ref());
    for process in process::others(|pid| own.is_some() && user_namespace(pid) == own) {
        process.signal(Signal::KILL)?;
    }
    Ok(())
}

fn begin_holding() -> Result<()> {
    enter_own()?;
    rustix::process::setsid().context("leaving the terminal")?;
    std::env::set_current_dir("/")?;
    let mut stdout = io::stdout();
    writeln!(stdout, "{READY}")?;
    Ok(stdout.flush()?)
}

/// Moves this process into the namespaces of `holder`.
///
/// # Errors
/// Fails if the holder has exited or its namespaces cannot be entered.
pub fn join(holder: ProcessId) -> Result<()> {
    join_namespaces(holder, ThreadNameSpaceType::MOUNT | ThreadNameSpaceType::NETWORK)
}

/// The same without its network namespace, for a process that also has sockets outside the lab.
pub fn join_from_outside(holder: ProcessId) -> Result<()> {
    join_namespaces(holder, ThreadNameSpaceType::MOUNT)
}

fn join_namespaces(holder: ProcessId, mut types: ThreadNameSpaceType) -> Result<()> {
    let gone = || format!("process {}, which holds the lab's namespaces, is gone", holder.pid);
    let pid = Pid::from_raw(holder.pid).with_context(gone)?;
    let fd = pidfd_open(pid, PidfdFlags::empty()).with_context(gone)?;
    // Checking after opening the pidfd rules out PID reuse.
    if !holder.is_alive() {
        bail!(gone());
    }
    let directory = std::env::current_dir();
    // The kernel refuses to enter the user namespace that a process is already in.
    let theirs = fs::read_link(format!("/proc/{}/ns/user", holder.pid)).with_context(gone)?;
    types.set(ThreadNameSpaceType::USER, theirs != fs::read_link("/proc/self/ns/user")?);
    move_into_thread_name_spaces(rustix::fd::AsFd::as_fd(&fd), types)
        .with_context(|| format!("entering the namespaces of process {}", holder.pid))?;
    // Entering a mount namespace resets the working directory.
    if let Ok(directory) = directory {
        std::env::set_current_dir(directory)?;
    }
    Ok(())
}

/// Mounts `hosts` at `/etc/hosts` for this process and its children only.
///
/// # Errors
/// Fails if the system does not permit it.
pub fn mount_hosts(hosts: &Path) -> Result<()> {
    unshare(UnshareFlags::NEWNS).context("creating a mount namespace")?;
    // Mounts propagate into this namespace but not out of it.
    let receive = MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC;
    mount_change("/", receive).context("changing mount propagation")?;
    mount_bind(hosts, "/etc/hosts")
        .with_context(|| format!("mounting {} on /etc/hosts", hosts.display()))
}

/// Makes `/sys` show the interfaces of `namespace`, and keeps the cgroups and other mounts under
/// `/sys/fs`. Call this after [`mount_hosts`]. `dir` is the lab's directory.
pub fn mount_sysfs(namespace: &Namespace, dir: &Path) -> io::Result<()> {
    let staged = dir.join("sys");
    fs::create_dir_all(&staged)?;
    let mut flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    flags.set(MountFlags::RDONLY, statvfs("/sys")?.f_flag.contains(StatVfsMountFlags::RDONLY));
    namespace.run(|| mount("sysfs", &staged, "sysfs", flags, None))??;
    mount_bind_recursive("/sys/fs", staged.join("fs"))?;
    Ok(mount_move(&staged, "/sys")?)
}

/// Sets the host name for this process and its children only.
pub fn set_hostname(name: &str) -> io::Result<()> {
    unshare(UnshareFlags::NEWUTS)?;
    Ok(rustix::system::sethostname(name.as_bytes())?)
}

fn unshare(flags: UnshareFlags) -> io::Result<()> {
    // SAFETY: CLONE_FILES is not among the flags of any caller, so no descriptor table is split.
    unsafe { rustix::thread::unshare_unsafe(flags)? };
    Ok(())
}

/// Explains why user namespaces are unavailable and how to enable them.
fn advise_user_namespaces(error: &io::Error) -> String {
    let setting = |key: &str| {
        fs::read_to_string(Path::new("/proc/sys").join(key.replace('.', "/")))
            .ok()
            .and_then(|text| text.trim().parse::<u64>().ok())
    };
    let mut text = format!(
        "cannot create namespaces as an ordinary user: {error}\nRun this as root, or allow \
         unprivileged user namespaces:"
    );
    let mut found = false;
    let mut advise = |key: &str, blocks: fn(u64) -> bool, value: u64| {
        if setting(key).is_some_and(blocks) {
            found = true;
            text.push_str(&format!("\n  sudo sysctl {key}={value}"));
        }
    };
    advise("kernel.unprivileged_userns_clone", |now| now == 0, 1);
    advise("user.max_user_namespaces", |now| now < 16, 15_000);
    advise("user.max_net_namespaces", |now| now < 64, 15_000);
    advise("kernel.apparmor_restrict_unprivileged_userns", |now| now != 0, 0);
    if !found {
        text.push_str(
            "\n  none of the known settings forbids it (kernel.unprivileged_userns_clone, \
             user.max_user_namespaces,\n  kernel.apparmor_restrict_unprivileged_userns); in a container, \
             its seccomp or AppArmor profile does:\n  docker run --cap-add SYS_ADMIN --cap-add NET_ADMIN \
             --security-opt apparmor=unconfined --device /dev/net/tun ...",
        );
    }
    text
}
