//! ufw's default rules on every node, with the exceptions that the contestants need.

use anyhow::Result;

use super::super::tools;
use super::Ground;

/// Works on a copy of the machine's configuration, in the directory `$1`.
const SCRIPT: &str = "
    cp -a /etc/ufw \"$1\"
    mount --bind \"$1\" /etc/ufw
    sed -i s/^ENABLED=.*/ENABLED=no/ /etc/ufw/ufw.conf
    ufw allow 4242,4788,4789,7946,8472,51820/udp
    ufw allow in on weft0
    for device in weft0 cni0 flannel.1; do
        ufw route allow in on $device
        ufw route allow out on $device
    done
    ufw --force enable
";

pub(super) fn enable(ground: &Ground) -> Result<()> {
    tools::require(&[("ufw", "ufw")])?;

    for node in ground.lab.nodes() {
        let copy = ground.lab.dir().join(format!("{}-ufw", node.name));
        let arguments = ["--mount", "sh", "-ec", SCRIPT, "sh", &copy.to_string_lossy()];
        tools::run(&ground.lab.namespace(&node.name)?, "unshare", &arguments)?;
    }
    Ok(())
}
