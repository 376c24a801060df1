//! BIRD and FRR, running in a namespace of a lab.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;

use lab::{Lab, UNDERLAY};
use tempfile::TempDir;

use crate::common::{IP, Missing, NFT, eventually, find, require_labs, require_programs, skip};
use crate::group::Group;

#[derive(Clone, Copy)]
pub(super) enum Software {
    Bird,
    Frr,
}

/// A running routing daemon.
pub(super) struct Router {
    _processes: Vec<Group>,
    dir: TempDir,
    software: Software,
}

impl Software {
    pub(super) fn require(self) {
        require_labs();
        require_programs(&[IP, NFT]);
        match self {
            Self::Bird => require_programs(&[("bird", "bird2")]),
            Self::Frr => require_programs(&[("vtysh", "frr")]),
        }
        // Both change their user or its groups.
        if fs::read_to_string("/proc/self/setgroups").unwrap().trim() != "allow" {
            skip(Missing::Program, "routing daemons need root");
        }
    }

    pub(super) fn start(self, lab: &Lab, place: &str, config: &str) -> Router {
        let dir = tempfile::Builder::new().prefix("weft-bgp-").tempdir_in("/tmp").unwrap();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o777)).unwrap();
        fs::write(dir.path().join("conf"), config).unwrap();
        let at = dir.path().display();
        let start = |line: String| {
            let mut words = line.split(' ');
            let mut command = lab.command(place, words.next().unwrap()).unwrap();
            Group::start_logging(command.args(words), File::create(dir.path().join("log")).unwrap())
        };
        let frr = |name| {
            let process = start(format!(
                "/usr/lib/frr/{name} -f {at}/conf -i {at}/{name}.pid -z {at}/zserv --vty_socket {at} -P 0 --log stdout"
            ));
            eventually("FRR starts", || dir.path().join(format!("{name}.vty")).exists());
            process
        };
        let processes = match self {
            Self::Bird => vec![start(format!(
                "{} -f -c {at}/conf -s {at}/ctl",
                find("bird").unwrap().display()
            ))],
            Self::Frr => vec![frr("zebra"), frr("bgpd")],
        };
        Router { _processes: processes, dir, software: self }
    }

    /// Starts the lab's router, which installs the nodes' routes with ECMP.
    pub(super) fn route(self, lab: &Lab, password: Option<&str>) -> Router {
        for family in ["ipv4", "ipv6"] {
            let set =
                || fs::write(format!("/proc/sys/net/{family}/fib_multipath_hash_policy"), "1");
            lab.namespace(UNDERLAY).unwrap().run(set).unwrap().unwrap();
        }
        let nodes = lab.nodes().iter().map(|node| node.underlay);
        let config = match self {
            Self::Bird => {
                let password = password.map(|it| format!("password \"{it}\";")).unwrap_or_default();
                let sessions = String::from_iter(nodes.map(|node| {
                    format!(
                        "protocol bgp {{ local 192.168.77.254 as 65001; neighbor {node} as 4200000001; {password} \
                         passive; graceful restart on; ipv4 {{ import all; export all; }}; ipv6 {{ import all; export none; }}; }}\n"
                    )
                }));
                let kernel = |family| {
                    format!("protocol kernel {{ merge paths on; {family} {{ export all; }}; }}\n")
                };
                format!(
                    "router id 192.168.77.254;\nprotocol device {{}}\n{}{}{sessions}",
                    kernel("ipv4"),
                    kernel("ipv6")
                )
            }
            Self::Frr => {
                let password = password
                    .map(|it| format!("neighbor nodes password {it}\n"))
                    .unwrap_or_default();
                let sessions = String::from_iter(
                    nodes.map(|node| format!("neighbor {node} peer-group nodes\n")),
                );
                format!(
                    "router bgp 65001\nbgp router-id 192.168.77.254\nno bgp ebgp-requires-policy\nneighbor nodes peer-group\n\
                     neighbor nodes remote-as 4200000001\nneighbor nodes passive\n{password}{sessions}\
                     address-family ipv6 unicast\nneighbor nodes activate\n"
                )
            }
        };
        self.start(lab, UNDERLAY, &config)
    }
}

impl Router {
    pub(super) fn describe(&self, lab: &Lab, prefix: &str) -> String {
        let (at, mut command);
        at = self.dir.path().display();
        match self.software {
            Software::Bird => {
                command = lab.command(UNDERLAY, find("birdc").unwrap().to_str().unwrap()).unwrap();
                command.args(["-s", &format!("{at}/ctl"), "show route all for", prefix])
            }
            Software::Frr => {
                command = lab.command(UNDERLAY, "vtysh").unwrap();
                command.args([
                    "--vty_socket",
                    &at.to_string(),
                    "-c",
                    &format!("show ip bgp {prefix}"),
                ])
            }
        };
        String::from_utf8(command.output().unwrap().stdout).unwrap()
    }
}
