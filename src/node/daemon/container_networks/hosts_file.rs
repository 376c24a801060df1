//! The `/etc/hosts` of a Docker container, in which Docker gives the container's own name its pod address.
//!
//! Docker 28 writes that as `::ffff:10.244.1.2`, which `hostname -i` would pass on to the container's scripts.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::{self, ErrorKind, Read as _};
use std::net::IpAddr;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

/// A longer file is left alone. The container can write to it.
const LEN_MAX: u64 = 1 << 20;

/// The addresses of a container's own name, by its pod addresses.
pub(super) type OwnAddresses = BTreeMap<IpAddr, IpAddr>;

/// Replaces the pod addresses and the `former` ones with the `current` ones. It writes in place, because
/// the file is mounted.
pub(super) fn update(path: &Path, former: &OwnAddresses, current: &OwnAddresses) -> io::Result<()> {
    let file = match OpenOptions::new().read(true).write(true).open(path) {
        // The container is gone.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    if file.metadata()?.len() > LEN_MAX {
        return Ok(());
    }

    let mut bytes = Vec::new();
    (&file).take(LEN_MAX).read_to_end(&mut bytes)?;
    let Ok(before) = String::from_utf8(bytes) else { return Ok(()) };

    let after = translated(&before, former, current);
    if after != before {
        file.write_all_at(after.as_bytes(), 0)?;
        file.set_len(after.len() as u64)?;
    }
    Ok(())
}

fn translated(text: &str, former: &OwnAddresses, current: &OwnAddresses) -> String {
    let translate = |line: &str| {
        let (address, names) = line.split_once('\t')?;
        let address = address.parse::<IpAddr>().ok()?.to_canonical();
        let written = former.iter().find(|(_, fixed)| **fixed == address);
        let real = written.map_or(address, |(real, _)| *real);

        match current.get(&real) {
            Some(fixed) => Some(format!("{fixed}\t{names}")),
            // The container has left that network.
            None => written.map(|_| String::new()),
        }
    };

    let lines = text.split_inclusive('\n');
    lines.map(|line| translate(line).unwrap_or_else(|| line.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lines_of_the_container_follow_its_address() {
        let own = |host| OwnAddresses::from([([10, 244, 1, 2].into(), [172, 22, 1, host].into())]);
        let none = OwnAddresses::new();
        let given = "# note\n10.244.1.20\tother\n::ffff:10.244.1.2\tweb\n";

        let first = translated(given, &none, &own(5));
        assert_eq!(first, "# note\n10.244.1.20\tother\n172.22.1.5\tweb\n");
        assert_eq!(translated(&first, &own(5), &own(6)), first.replace(".5\t", ".6\t"));
        assert_eq!(translated(&first, &own(5), &none), "# note\n10.244.1.20\tother\n");
    }
}
