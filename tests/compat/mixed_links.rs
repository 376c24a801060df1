//! A link from a cluster in which only n1 has been upgraded.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use weft::lab::probe::Ping;
use weft::lab::{Cluster, Lab};

use crate::traffic::eventually;

fn link(weft: &Path, lab: &Lab, node: &str, arguments: &[&str]) -> Result<String> {
    let mut command = Command::new(weft);
    command.arg("link").args(arguments).arg("--socket").arg(lab.admin(node)?.socket());
    let output = command.output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// The other cluster must reach n1, which must name the nodes that cannot reach that cluster.
pub(crate) fn run(lab: &mut Lab, weft: &Path) -> Result<()> {
    println!("n4: link another cluster beside the release");
    let mut west = Cluster::of(&["n4"]);
    west.lease = Some("ranges = ['10.10.0.0/16']".to_owned());
    lab.add_cluster("west", west)?;
    let node = lab.add_node()?;
    let [client, server] =
        [lab.add_pod_as("n1", "home", [].into())?, lab.add_pod_as(&node, "home", [].into())?];
    let invitation = link(weft, lab, "n1", &["invite", "--name=east", "--alias=10.10.0.0/16"])?;
    link(weft, lab, &node, &["accept", "--name", "west", invitation.trim()])?;
    let ping = Ping::new(*lab.state().pod(&server)?.1.addresses.first().context("no address")?);
    eventually(|| {
        ensure!(ping.run(&lab.namespace(&client)?)?.is_ok(), "{client} does not reach {server}");
        let problems = lab.admin("n1")?.status()?.problems;
        let names_both = |text: &str| {
            ["n2", "n3", "cannot reach the linked clusters"].iter().all(|part| text.contains(part))
        };
        ensure!(
            problems.iter().any(|problem| names_both(&problem.text)),
            "n1 reports {problems:?}"
        );
        Ok(())
    })?;
    link(weft, lab, "n1", &["remove", "west"])?;
    eventually(|| {
        let problems = lab.admin("n1")?.status()?.problems;
        ensure!(problems.is_empty(), "{problems:?}");
        Ok(())
    })?;
    lab.remove_pod(&client)?;
    lab.remove_node(&node)
}
