//! Removal of Weft's devices, rules and files from a node.

mod farewell;

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use cni::plugin::PODS_MARKER;
use conf::NodeConfig;
use ipam::Ipam;
use kernel::{fast_path, host};

pub(crate) use self::farewell::{GOSSIP_STATE, NODE_ID};
use crate::control::{
    DEPARTED_PODS_FILE, HEALTH_FILE, HOST_GUARD_FILE, KERNEL_TABLE_FILE, TUNNEL_KEY_FILE, device,
    now_unix_s, remove_ports,
};
use crate::docker::relay::Plugin;
use crate::renaming;

/// Name of the file with the pods' addresses, in the state directory.
pub const ALLOCATIONS: &str = "pods.json";

/// Name of the file with the configuration of a daemon on standby, in the run directory.
pub const FORMER_CONFIG: &str = "former.json";

/// Name of the file in the run directory whose time says when podman's plugin has last stopped waiting.
pub const GAVE_UP_MARKER: &str = "podman-gave-up";

/// Removes the pods' interfaces, `weft0`, its routes and the nftables table. With `files`, also
/// removes the node's identity, lease and allocations. The daemon must be stopped. Other networks
/// on the node are not affected, and directories that are mount points are only emptied.
///
/// Continues after errors and returns a description of everything that could not be removed.
pub fn uninstall(config: &NodeConfig, files: bool) -> Vec<String> {
    remove(config, files, || {})
}

/// Like [`uninstall`], but first notifies routers and other nodes. Failures to do so go to `warn`,
/// because the node is removed all the same.
pub fn uninstall_node(settings: &NodeConfig, files: bool, warn: impl FnMut(String)) -> Vec<String> {
    remove(settings, files, || farewell::send(settings).into_iter().for_each(warn))
}

/// `prepare` runs once it is certain that no daemon does.
fn remove(config: &NodeConfig, files: bool, prepare: impl FnOnce()) -> Vec<String> {
    let allocations = config.paths.state.join(ALLOCATIONS);
    let mut problems = Vec::new();
    match Ipam::open(&allocations) {
        Ok(ipam) => problems.extend(remove_devices(ipam)),
        // The daemon is still running, so change nothing.
        Err(ipam::Error::Store(ipam::StoreError::Locked { .. })) => {
            let file = allocations.display();
            return vec![format!(
                "nothing was removed: {file} is in use; stop the daemon first (`systemctl stop weftd`)"
            )];
        }
        Err(error) => problems.push(format!("pods' interfaces: {error}")),
    }
    prepare();
    // The pods' programs were deleted with their interfaces.
    problems
        .extend(fast_path::remove(config, []).err().map(|error| format!("fast path: {error:#}")));
    problems.extend(renaming::clean_up(config).err().map(|error| format!("{error:#}")));
    problems
        .extend(remove_ports(&config.paths.state).err().map(|error| format!("ports: {error:#}")));
    problems.extend(host::remove(config));
    let socket = config.paths.socket();
    note(&mut problems, &socket, fs::remove_file(&socket));
    // The relay exits when its socket is gone.
    for path in Plugin::all_of(&socket).into_iter().flat_map(|plugin| [plugin.spec, plugin.socket])
    {
        note(&mut problems, &path, fs::remove_file(&path));
    }
    let saved = [
        "flows",
        "flows.new",
        "affinity",
        "affinity.new",
        "lookups",
        "lookups.new",
        "openers",
        "openers.new",
        HEALTH_FILE,
        KERNEL_TABLE_FILE,
        DEPARTED_PODS_FILE,
        faults::FILE,
        host::forwarding::MARKER,
        GAVE_UP_MARKER,
    ];
    for name in [PODS_MARKER, "deletions", FORMER_CONFIG, TUNNEL_KEY_FILE].into_iter().chain(saved)
    {
        let path = socket.with_file_name(name);
        let removed =
            if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        note(&mut problems, &path, removed);
    }
    let guard = config.paths.state.join(HOST_GUARD_FILE);
    note(&mut problems, &guard, fs::remove_file(&guard));

    if files {
        let paths = &config.paths;
        note(&mut problems, &paths.state, remove_all(&paths.state));
        match fs::remove_dir(&paths.run) {
            // The directory contains other programs' files.
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {}
            // It is a mount point.
            Err(error) if error.kind() == ErrorKind::ResourceBusy => {}
            removed => note(&mut problems, &paths.run, removed),
        }
    }
    problems
}

fn remove_devices(mut ipam: Ipam) -> Vec<String> {
    let mut problems = Vec::new();
    for allocation in ipam.iter().cloned().collect::<Vec<_>>() {
        let attachment = &allocation.attachment;
        let removed = device::remove_leftover(&allocation).map_err(anyhow::Error::from);
        let released = removed.and_then(|()| Ok(ipam.release(attachment, now_unix_s())?));
        if let Err(error) = released {
            problems.push(format!("pod {attachment}: {error}"));
        }
    }
    problems
}

/// Removes a directory recursively. A mount point, such as a dedicated state disk, is only emptied.
fn remove_all(directory: &Path) -> io::Result<()> {
    let is_empty = || fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_none());
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() == ErrorKind::ResourceBusy && is_empty() => Ok(()),
        removed => removed,
    }
}

fn note(problems: &mut Vec<String>, path: &Path, removed: io::Result<()>) {
    match removed {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            problems.push(format!("{}: {error}", path.display()));
        }
        Ok(()) | Err(_) => {}
    }
}
