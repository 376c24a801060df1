//! Node names that exceed the length limit of the gossip record.

use super::{Cluster, node};
use crate::common::{daemon, eventually, require_labs};

#[test]
fn node_with_the_longest_name_joins_under_that_name() {
    require_labs();
    let mut cluster = Cluster::new("longname", 2, "");
    cluster.lab.add_nodes(2).unwrap();
    cluster.lab.stop("n2").unwrap();
    cluster.store.delete("nodes", "", "n2");
    let long = "n".repeat(253);
    let renamed = daemon::start(&cluster.lab, "n2", &["--node-name", &long], |text| text);
    let knows = |node: &str, name: &str| {
        let members = cluster.lab.admin(node).unwrap().nodes().unwrap_or_default();
        members.iter().any(|member| member.name == name && member.state.is_active())
    };
    // The shortened form is part of the wire format.
    let short = format!("{}~1f2036e55e5cabdd", &long[..46]);
    eventually("n1 shows the shortened name without a Node object", || knows("n1", &short));
    eventually("n2 shows its own full name", || knows("n2", &long));

    let mut object = node(2);
    object["metadata"]["name"] = long.as_str().into();
    cluster.store.set("nodes", &object);
    eventually("n1 matches the member with its Node object", || knows("n1", &long));
    eventually("n2 updates its Node object", || {
        cluster.store.get("nodes", "", &long).unwrap()["status"]["conditions"].is_array()
    });
    daemon::stop(renamed);
    cluster.lab.start("n2").unwrap();
    cluster.lab.finish();
}
