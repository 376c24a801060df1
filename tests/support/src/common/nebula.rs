//! Nebula on the nodes of a lab, with n1 as its lighthouse and without relays.

use std::fs::{self, File};
use std::net::IpAddr;
use std::process::{Child, Command};

use harness::Program;
use lab::Lab;

pub const NEBULA: Program = ("nebula", "nebula");

/// The running daemons, which end with this value.
pub struct Nebula(Vec<Child>);

impl Nebula {
    /// The address of the node with this number in Nebula's network.
    pub fn address(number: u8) -> IpAddr {
        [172, 29, 0, number].into()
    }

    #[track_caller]
    pub fn start(lab: &Lab) -> Self {
        let dir = lab.dir().join("nebula");
        fs::create_dir(&dir).unwrap();
        let certify = |arguments: &[&str]| {
            assert!(
                Command::new("nebula-cert")
                    .args(arguments)
                    .current_dir(&dir)
                    .status()
                    .unwrap()
                    .success()
            );
        };
        certify(&["ca", "-name", "lab"]);
        let (lighthouse, public) = (Self::address(1), lab.nodes()[0].underlay);
        let daemons = lab.nodes().iter().map(|node| {
            let name = &node.name;
            certify(&["sign", "-name", name, "-ip", &format!("{}/24", Self::address(node.number))]);
            let role = if node.number == 1 { "am_lighthouse: true".into() } else { format!("hosts: ['{lighthouse}'], interval: 2") };
            // It must not find a path through Weft's own tunnel.
            let config = format!(
                "pki: {{ca: ca.crt, cert: {name}.crt, key: {name}.key}}\n\
                 static_host_map: {{'{lighthouse}': ['{public}:4242']}}\n\
                 lighthouse: {{{role}, local_allow_list: {{interfaces: {{eth0: true}}}}}}\n\
                 listen: {{host: 0.0.0.0, port: 4242}}\npunchy: {{punch: true, respond: true}}\ntun: {{mtu: 1418}}\n\
                 firewall: {{outbound: &all [{{port: any, proto: any, host: any}}], inbound: *all}}\n"
            );
            fs::write(dir.join(format!("{name}.yaml")), config).unwrap();
            let mut command = Command::new("nebula");
            command.args(["-config", &format!("{name}.yaml")]).current_dir(&dir);
            command.stdout(File::create(dir.join(format!("{name}.log"))).unwrap());
            lab.namespace(name).unwrap().start_inside(&mut command, true).unwrap();
            command.spawn().unwrap()
        });
        Self(daemons.collect())
    }
}

impl Drop for Nebula {
    fn drop(&mut self) {
        for daemon in &mut self.0 {
            daemon.kill().unwrap();
            daemon.wait().unwrap();
        }
    }
}
