//! The host's names in a container's `/etc/hosts`.
//!
//! On a bridge, podman gives them the gateway. On other networks it takes the host's first address, which
//! another machine may get later.

use std::fs;
use std::net::IpAddr;

use anyhow::Result;
use overlay::interfaces::interfaces;
use serde_json::Value;

use super::overwrite;

const NAME: &str = "host.containers.internal";

/// Points those names at the gateway of `network`.
pub(super) fn point_at_gateway(inspected: &Value, network: &str) -> Result<()> {
    let settings = &inspected["NetworkSettings"]["Networks"][network];
    let gateway = settings["Gateway"].as_str().and_then(|text| text.parse().ok());
    let path = inspected["HostsPath"].as_str().filter(|path| !path.is_empty());
    let Some((gateway, path)) = gateway.zip(path) else { return Ok(()) };

    let mut own = interfaces()?.into_iter().map(|found| found.address);
    let is_global =
        |own: &IpAddr| matches!(own, IpAddr::V4(v4) if !v4.is_loopback() && !v4.is_link_local());
    let Some(first) = own.find(is_global) else { return Ok(()) };

    let added = inspected["HostConfig"]["ExtraHosts"].as_array().into_iter().flatten();
    let added = Vec::from_iter(added.filter_map(Value::as_str));
    let before = fs::read_to_string(path)?;
    let after = replaced(&before, &added, first, gateway);

    if after != before {
        overwrite(path, &after)?;
    }
    Ok(())
}

/// `added` are the values of `--add-host`. No line gets shorter.
fn replaced(hosts: &str, added: &[&str], first: IpAddr, gateway: IpAddr) -> String {
    let means_host = |name: &str| {
        let entries = added.iter().filter_map(|entry| entry.split_once(':'));
        let mut given = entries.filter(|(names, _)| names.split(';').any(|own| own == name));
        given.next().map_or(name == NAME, |(_, address)| address == "host-gateway")
    };

    let replace = |line: &str| match line.split_once('\t') {
        Some((address, names))
            if address.parse() == Ok(first) && names.split(' ').any(means_host) =>
        {
            format!("{:1$}\t{names}\n", gateway.to_string(), address.len())
        }
        _ => format!("{line}\n"),
    };
    hosts.lines().map(replace).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_names_that_stand_for_the_host_change() {
        let hosts = "192.168.1.10\tgate\n192.168.1.10\tfixed\n192.168.1.10\tlaptop\n\
                     192.168.1.10\thost.containers.internal host.docker.internal\n";
        let added = ["gate:host-gateway", "fixed:192.168.1.10"];

        let after =
            super::replaced(hosts, &added, [192, 168, 1, 10].into(), [10, 244, 1, 1].into());
        assert_eq!(
            after,
            "10.244.1.1  \tgate\n192.168.1.10\tfixed\n192.168.1.10\tlaptop\n\
             10.244.1.1  \thost.containers.internal host.docker.internal\n"
        );
    }
}
