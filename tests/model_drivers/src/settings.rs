//! The configuration that a cluster's features call for.

use std::fmt::Write as _;

use model::cluster::{Cluster, Feature};
use model::objects::{Pool, SERVICE_NAMES};
use model::tenants::TENANT_NAMES;

use crate::addresses::{load_balancer_ip, on_underlay};
use crate::manifests::{TENANT_POOL, pool_name};

/// Returns the sections of `weft.toml` for encryption and address pools.
pub fn sections(cluster: &Cluster) -> String {
    let mut text = String::new();
    for (feature, mode) in
        [(Feature::PreferEncryption, "prefer"), (Feature::RequireEncryption, "require")]
    {
        if cluster.has(feature) {
            writeln!(text, "[encryption]\nmode = '{mode}'").unwrap();
        }
    }

    for service in 1..=SERVICE_NAMES {
        for pool in [Pool::First, Pool::Second] {
            let name = pool_name(service, pool);
            let address = load_balancer_ip(service, pool);
            writeln!(text, "[pools.{name}]\naddresses = ['{address}']\nauto_assign = false")
                .unwrap();
        }
    }

    let tenants = format!("{}-{}", on_underlay(231), on_underlay(230 + TENANT_NAMES));
    writeln!(text, "[pools.{TENANT_POOL}]\naddresses = ['{tenants}']\nauto_assign = false")
        .unwrap();
    text
}
