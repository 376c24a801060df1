//! flannel's formats: `net-conf.json`, Node annotations and `subnet.env`. Performs no I/O.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use anyhow::{Context as _, Result, bail, ensure};
use conf::cluster::parse::{ApiObject, parse_api};
use conf::cluster::{Object, ObjectKind};
use conf::{EncryptionMode, NodeConfig, ObjectSource, PodCidrs};
use ipnetwork::{IpNetwork, Ipv4Network};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use vswitch::mac::Mac;

const PREFIX: &str = "flannel.alpha.coreos.com";

/// A VXLAN endpoint that does not run Weft.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// The name of the node or the static peer.
    pub name: String,
    /// Its VXLAN socket.
    pub address: SocketAddr,
    /// The MAC address of its VXLAN device.
    pub mac: Mac,
    /// The subnets behind it.
    pub subnets: Vec<IpNetwork>,
    /// Present if a Weft daemon has written the annotations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weft: Option<Mark>,
    /// The address that flannel was configured to use instead of the Node's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chosen: Option<IpAddr>,
    /// Whether that comes from `public-ip-overwrite`, and ends with it.
    #[serde(skip)]
    pub is_overwritten: bool,
}

/// What Weft adds to `backend-data`. flannel ignores it, and removes it when it takes a node back.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Mark {
    /// Whether the node encrypts its tunnel.
    pub encrypts: bool,
    /// Whether `public-ip` is still flannel's choice, and does not follow the Node's address.
    pub keeps_address: bool,
}

/// Makes `settings` match the flannel network that `net_conf` describes.
///
/// # Errors
/// Fails if the text is invalid, or names a backend or an option that Weft does not support.
pub fn apply_net_conf(settings: &mut NodeConfig, net_conf: &[u8]) -> Result<()> {
    let conf: Value = serde_json::from_slice(net_conf)?;
    // Go matches the keys of JSON objects without regard to case.
    let get = |object: &Value, key: &str| {
        let mut fields = object.as_object().into_iter().flatten();
        fields
            .find(|(name, _)| name.eq_ignore_ascii_case(key))
            .map_or(Value::Null, |entry| entry.1.clone())
    };
    let backend = get(&conf, "Backend");
    let kind = get(&backend, "Type");
    let kind = kind.as_str().unwrap_or("udp");
    ensure!(
        kind.eq_ignore_ascii_case("vxlan"),
        "the backend {kind:.32} is not supported, only vxlan"
    );
    for (object, option) in [(&conf, "EnableIPv6"), (&backend, "DirectRouting"), (&backend, "GBP")]
    {
        ensure!(get(object, option) != true, "the option {option} is not supported");
    }
    let number = |key: &str, max: u32| {
        let value = get(&backend, key);
        let number = if value.is_null() { Some(0) } else { value.as_u64() };
        let number =
            number.and_then(|number| u32::try_from(number).ok()).filter(|number| *number <= max);
        let number = number.with_context(|| format!("{key} must be a number from 0 to {max}"))?;
        anyhow::Ok(Some(number).filter(|number| *number != 0))
    };
    let network = get(&conf, "Network").as_str().and_then(|text| text.parse::<Ipv4Network>().ok());
    let network = network.context("Network must be an IPv4 range")?;
    ensure!(
        settings.objects.source == ObjectSource::Kubernetes,
        "objects.source must be \"kubernetes\""
    );
    ensure!(
        settings.encryption.mode != EncryptionMode::Require,
        "flannel nodes cannot meet encryption.mode = \"require\""
    );
    settings.lease.ranges = vec![IpNetwork::new(network.network().into(), network.prefix())?];
    settings.objects.pod_cidrs = PodCidrs::Node;
    settings.overlay.vni = number("VNI", (1 << 24) - 1)?.unwrap_or(1);
    settings.overlay.vxlan_port = number("Port", 65_535)?.unwrap_or(8472).try_into()?;
    if let Some(mtu) = number("MTU", 65_535)? {
        ensure!(mtu >= 626, "MTU must be at least 626");
        settings.underlay.mtu = Some(mtu.try_into()?);
    }
    match settings.overlay.validate().into_iter().chain(settings.lease.validate()).next() {
        Some((field, why)) => bail!("{field} cannot be used: {why}"),
        None => Ok(()),
    }
}

/// Returns the endpoint that a Node's annotations describe, if it has any.
///
/// # Errors
/// Fails if they are invalid, or belong to another network.
pub fn endpoint(node: &ApiObject, settings: &NodeConfig) -> Result<Option<Endpoint>> {
    let annotation = |name: &str| node.annotation(&format!("{PREFIX}/{name}"));
    if annotation("kube-subnet-manager") != "true" {
        return Ok(None);
    }
    let kind = annotation("backend-type");
    ensure!(kind == "vxlan", "the backend {kind:.32} is not supported, only vxlan");
    let data: Value =
        serde_json::from_str(annotation("backend-data")).context("invalid backend-data")?;
    let vni = settings.overlay.vni;
    // Old releases omit the VNI.
    ensure!(data["VNI"].is_null() || data["VNI"] == vni, "its VNI is not {vni}");
    let mac = data["VtepMAC"]
        .as_str()
        .and_then(|text| text.parse::<Mac>().ok())
        .filter(|mac| mac.is_unicast());
    let address: Ipv4Addr = annotation("public-ip").parse().context("invalid public-ip")?;
    let Ok(Object::Node(object)) =
        parse_api(ObjectKind::Node, node).map(|accepted| accepted.object)
    else {
        bail!("the Node object is invalid");
    };
    let subnet = object.pod_cidrs.iter().find(|subnet| settings.lease.is_lease(**subnet));
    let weft = Mark::deserialize(&data["Weft"]).ok();
    let is_chosen = weft.map_or_else(
        || object.addresses.first().is_some_and(|first| *first != address),
        |mark| mark.keeps_address,
    );
    let overwrite = annotation("public-ip-overwrite").parse::<Ipv4Addr>().ok();
    Ok(Some(Endpoint {
        weft,
        is_overwritten: overwrite.is_some(),
        chosen: overwrite.or_else(|| is_chosen.then_some(address)).map(IpAddr::V4),
        name: node.name().to_owned(),
        address: (address, settings.overlay.vxlan_port).into(),
        mac: mac.context("invalid VtepMAC")?,
        subnets: vec![*subnet.context("it has no podCIDR in the network")?],
    }))
}

/// Returns the merge patch that makes a Node a flannel peer.
pub fn annotations(address: IpAddr, mac: Mac, vni: u32, mark: Mark) -> Value {
    let annotations = [
        ("kube-subnet-manager", "true".to_owned()),
        ("backend-type", "vxlan".to_owned()),
        (
            "backend-data",
            json!({ "VNI": vni, "VtepMAC": mac.to_string(), "Weft": mark }).to_string(),
        ),
        ("public-ip", address.to_string()),
    ];
    let annotations =
        Value::from_iter(annotations.map(|(name, text)| (format!("{PREFIX}/{name}"), text)));
    json!({ "metadata": { "annotations": annotations } })
}

/// Returns the contents of `subnet.env`.
pub fn subnet_env(settings: &NodeConfig, subnet: Ipv4Network, mtu: u16) -> Option<String> {
    let (network, gateway, len) = (settings.lease.ranges.first()?, subnet.nth(1)?, subnet.prefix());
    Some(format!(
        "FLANNEL_NETWORK={network}\nFLANNEL_SUBNET={gateway}/{len}\nFLANNEL_MTU={mtu}\nFLANNEL_IPMASQ={}\n",
        settings.host.masquerade
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply(backend: &str) -> Result<NodeConfig> {
        let mut settings = NodeConfig::new("test", Vec::new());
        settings.objects.source = ObjectSource::Kubernetes;
        let text = format!(r#"{{"Network": "10.42.0.0/16", "Backend": {{{backend}}}}}"#);
        apply_net_conf(&mut settings, text.as_bytes()).map(|()| settings)
    }

    #[test]
    fn net_conf_sets_the_tunnel_or_names_what_is_unsupported() {
        let tunnel = |backend| {
            apply(backend)
                .map(|settings| (settings.overlay.vni, settings.overlay.vxlan_port))
                .unwrap()
        };
        assert_eq!(tunnel(r#""Type": "vxlan""#), (1, 8472));
        assert_eq!(tunnel(r#""type": "vxlan", "vni": 4096, "Port": 4789"#), (4096, 4789));
        for (backend, name) in [
            ("", "udp"),
            (r#""Type": "host-gw""#, "host-gw"),
            (r#""Type": "vxlan", "Directrouting": true"#, "DirectRouting"),
            (r#""Type": "vxlan", "Port": 70000"#, "Port"),
        ] {
            assert!(apply(backend).unwrap_err().to_string().contains(name), "{backend}");
        }
    }

    #[test]
    fn published_annotations_describe_an_endpoint() {
        let (settings, mac) = (apply(r#""Type": "vxlan""#).unwrap(), Mac([2, 0, 0, 0, 0, 9]));
        let read = |vni, subnet: &str| {
            let mut node = annotations([192, 168, 0, 9].into(), mac, vni, Mark::default());
            (node["metadata"]["name"], node["spec"]) = (json!("n9"), json!({ "podCIDR": subnet }));
            endpoint(&serde_json::from_value(node).unwrap(), &settings)
        };
        let found = read(1, "10.42.9.0/24").unwrap().unwrap();
        assert_eq!((found.address.to_string(), found.mac), ("192.168.0.9:8472".to_owned(), mac));
        assert_eq!((found.weft, found.chosen), (Some(Mark::default()), None));
        assert!(read(2, "10.42.9.0/24").is_err() && read(1, "10.43.9.0/24").is_err());
    }
}
