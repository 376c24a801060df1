//! Table-driven tests for manifest defaults and validation messages.

use super::*;
use crate::cluster::object::*;

/// Returns the errors in `text` as `line: title: field: reason`.
fn refused(text: &str) -> Vec<String> {
    let manifests = parse(text);
    let messages = manifests.refused.iter().flat_map(|refused| {
        refused.problems.iter().map(|p| format!("{}: {}: {p}", p.line, refused.title))
    });
    messages.collect()
}

fn accepted(text: &str) -> Object {
    let manifests = parse(text);
    assert_eq!(refused(text), Vec::<String>::new(), "{text}");
    let [one] = &manifests.accepted[..] else { panic!("{manifests:?}") };
    one.object.clone()
}

/// A Service with these lines in its spec.
fn spec(lines: &str) -> String {
    let lines: String = lines.lines().map(|line| format!("  {line}\n")).collect();
    format!("apiVersion: v1\nkind: Service\nmetadata:\n  name: web\nspec:\n{lines}")
}

fn service(lines: &str) -> Service {
    let Object::Service(service) = accepted(&spec(lines)) else { panic!("{lines}") };
    (*service).clone()
}

#[test]
fn service_gets_api_server_defaults() {
    let plain = service("ports:\n- port: 80\n");
    assert_eq!(plain.id.to_string(), "default/web");
    assert_eq!(plain.kind, ServiceType::ClusterIp);
    let port = ServicePort {
        name: "".into(),
        protocol: Protocol::Tcp,
        port: 80,
        target: TargetPort::Number(80),
        node_port: None,
        app_protocol: None,
    };
    assert_eq!(*plain.ports, [port]);
    assert_eq!(plain.cluster_ip, ClusterIp::Auto);
    assert_eq!(plain.family_policy, FamilyPolicy::SingleStack);
    assert_eq!(plain.external_policy, TrafficPolicy::Cluster);
    assert_eq!(plain.internal_policy, TrafficPolicy::Cluster);
    assert_eq!((plain.affinity_s, plain.publish_not_ready), (None, false));
    assert!(plain.selector.is_empty() && plain.proxied && !plain.wants_node_ports());

    let ports = "ports: [{port: 80}]\n";
    let with = |lines: &str| service(&format!("{ports}{lines}\n"));
    assert_eq!(with("sessionAffinity: ClientIP").affinity_s, Some(10_800));
    assert_eq!(
        with("sessionAffinity: ClientIP\nsessionAffinityConfig: {clientIP: {timeoutSeconds: 5}}")
            .affinity_s,
        Some(5)
    );
    assert!(with("type: LoadBalancer").wants_node_ports());
    assert!(!with("type: LoadBalancer\nallocateLoadBalancerNodePorts: false").wants_node_ports());
    assert!(with("type: NodePort").wants_node_ports());
    assert_eq!(with("ipFamilies: [IPv6, IPv4]").family_policy, FamilyPolicy::RequireDualStack);
    assert_eq!(
        with("clusterIPs: [10.96.0.5, 'fd00::5']").cluster_ip,
        ClusterIp::Given(Box::new(["10.96.0.5".parse().unwrap(), "fd00::5".parse().unwrap()]))
    );
    assert_eq!(with("clusterIP: None").family_policy, FamilyPolicy::RequireDualStack);
    assert_eq!(
        with("clusterIP: None\nselector: {app: web}").family_policy,
        FamilyPolicy::SingleStack
    );
    for (word, means) in [
        ("PreferClose", TrafficDistribution::PreferSameZone),
        ("PreferSameZone", TrafficDistribution::PreferSameZone),
        ("PreferSameNode", TrafficDistribution::PreferSameNode),
    ] {
        assert_eq!(with(&format!("trafficDistribution: {word}")).distribution, Some(means));
    }
    let ranges = with("type: LoadBalancer\nloadBalancerSourceRanges: [192.0.2.7/24]");
    assert_eq!(ranges.load_balancer.source_ranges[0].to_string(), "192.0.2.0/24");
    let name = service("type: ExternalName\nexternalName: example.org.\n");
    assert_eq!(name.external_name.as_deref(), Some("example.org"));
    assert_eq!(service("clusterIP: None\n").ports.len(), 0);
}

#[test]
fn service_with_all_fields() {
    let text = "\
apiVersion: v1
kind: Service
metadata:
  name: all
  namespace: prod
  labels: {a: b, service.kubernetes.io/service-proxy-name: other}
  annotations: {service.kubernetes.io/topology-mode: Auto}
  creationTimestamp: 2026-01-01T00:00:00Z
spec:
  type: LoadBalancer
  selector: {app: web}
  clusterIP: 10.96.0.9
  clusterIPs: [10.96.0.9]
  ipFamilies: [IPv4]
  ipFamilyPolicy: SingleStack
  ports:
  - {name: http, port: 80, targetPort: web, nodePort: 30080, appProtocol: kubernetes.io/h2c}
  - {name: dns, port: 53, protocol: UDP, targetPort: 5353, nodePort: 0}
  - {name: dns-tcp, port: 53, protocol: TCP, targetPort: 5353}
  externalIPs: [192.0.2.1, 192.0.2.1]
  externalTrafficPolicy: Local
  internalTrafficPolicy: Local
  healthCheckNodePort: 30090
  loadBalancerClass: example.org/lb
  loadBalancerIP: 192.0.2.200
  loadBalancerSourceRanges: [192.0.2.0/24]
  allocateLoadBalancerNodePorts: false
  publishNotReadyAddresses: true
status:
  loadBalancer:
    ingress: [{ip: 192.0.2.201, ipMode: VIP}, {ip: 192.0.2.202, ipMode: Proxy}, {hostname: lb.example.org}]
";
    let Object::Service(service) = accepted(text) else { panic!() };
    assert_eq!(service.ports[0].target, TargetPort::Name("web".into()));
    assert_eq!(service.ports[0].node_port, Some(30_080));
    assert_eq!((service.ports[1].protocol, service.ports[1].node_port), (Protocol::Udp, None));
    assert_eq!(service.external_ips.len(), 1);
    assert_eq!(service.external_policy, TrafficPolicy::Local);
    assert_eq!(service.health_check_node_port, Some(30_090));
    assert_eq!(
        *service.load_balancer.ingress,
        ["192.0.2.201".parse::<std::net::IpAddr>().unwrap()]
    );
    assert!(!service.proxied && !service.wants_load_balancer() && service.publish_not_ready);
    let manifests = parse(text);
    let notes: Vec<String> =
        manifests.accepted[0].notes.iter().map(|note| format!("{}: {note}", note.line)).collect();
    assert_eq!(
        notes,
        [
            "7: metadata.annotations[service.kubernetes.io/topology-mode]: CPU-weighted topology \
             hints are not supported; set spec.trafficDistribution instead",
            "24: spec.loadBalancerClass: this class is left to another controller; Weft's class \
             is weft.io/layer2"
        ]
    );
    assert_eq!(manifests.accepted[0].line_of("spec.clusterIP"), 12);
    assert_eq!(manifests.accepted[0].line_of("spec.ports[0].nodePort"), 17);
    assert_eq!(manifests.accepted[0].line_of("spec.selector"), 1);
}

#[test]
fn rejects_invalid_services() {
    let web = "Service default/web";
    let table: &[(&str, &[&str])] = &[
        (
            "selector: {app: web}",
            &["6: {web}: spec.ports: Required value: only headless and ExternalName Services \
                 may have no ports"],
        ),
        (
            "ports: [{port: 0}]",
            &["6: {web}: spec.ports[0].port: Invalid value: 0: must be between 1 and 65535, \
             inclusive"],
        ),
        (
            "ports: [{port: 65536}]",
            &["6: {web}: spec.ports[0].port: Invalid value: 65536: must be between 1 and 65535, \
             inclusive"],
        ),
        (
            "ports: [{port: \"80\"}]",
            &["6: {web}: spec.ports[0].port: Invalid type: got a string, expected an integer \
                 from 1 to 65535"],
        ),
        ("ports:\n- name: a", &["7: {web}: spec.ports[0].port: Required value"]),
        (
            "ports:\n- port: 80\n- port: 81",
            &[
                "7: {web}: spec.ports[0].name: Required value: a Service with multiple ports must \
                 name each port",
                "8: {web}: spec.ports[1].name: Required value: a Service with multiple ports must \
                 name each port",
            ],
        ),
        (
            "ports:\n- {name: a, port: 80}\n- {name: a, port: 81}",
            &["8: {web}: spec.ports[1].name: Duplicate value: \"a\""],
        ),
        (
            "ports:\n- {name: a, port: 80}\n- {name: b, port: 80}",
            &["8: {web}: spec.ports[1].port: Duplicate value: TCP 80"],
        ),
        (
            "ports: [{name: Web, port: 80}]",
            &["6: {web}: spec.ports[0].name: Invalid value: \"Web\": must be an RFC 1123 label: \
                 at most 63 lowercase alphanumeric characters or '-', starting and ending with an \
                 alphanumeric character"],
        ),
        (
            "ports: [{port: 80, protocol: tcp}]",
            &["6: {web}: spec.ports[0].protocol: Unsupported value: \"tcp\": supported values: \
                 TCP, UDP, SCTP"],
        ),
        (
            "ports: [{port: 80, targetPort: -1}]",
            &["6: {web}: spec.ports[0].targetPort: Invalid value: -1: must be between 1 and \
                 65535, inclusive"],
        ),
        (
            "ports: [{port: 80, targetPort: http_port}]",
            &["6: {web}: spec.ports[0].targetPort: Invalid value: \"http_port\": must be a port \
                 name: at most 15 lowercase alphanumeric characters or '-', with at least one \
                 letter and no leading, trailing or consecutive hyphens"],
        ),
        (
            "ports: [{port: 80, nodePort: 30000}]",
            &["6: {web}: spec.ports[0].nodePort: Forbidden: may not be set when type is \
                 ClusterIP; set spec.type to NodePort"],
        ),
        (
            "ports: [{port: 80, tagetPort: 8080}]",
            &["6: {web}: spec.ports[0].tagetPort: unknown field; did you mean targetPort?"],
        ),
        (
            "ports: [{port: 80}]\nselectors: {a: b}",
            &["7: {web}: spec.selectors: unknown field; did you mean selector?"],
        ),
        (
            "ports: [{port: 80}]\nselector: {app: 1}",
            &["7: {web}: spec.selector[app]: Invalid type: got a number, expected a string; put \
                 it in quotes"],
        ),
        (
            "ports: [{port: 80}]\nselector: {app: true}",
            &["7: {web}: spec.selector[app]: Invalid type: got a boolean, expected a string; \
                 put it in quotes"],
        ),
        (
            "ports: [{port: 80}]\nselector: {-a: b}",
            &["7: {web}: spec.selector[-a]: Invalid value: \"-a\": must be a qualified name: at \
                 most 63 alphanumeric characters, '-', '_' or '.', starting and ending with an \
                 alphanumeric character, with an optional DNS subdomain prefix and '/'"],
        ),
        (
            "ports: [{port: 80}]\ntype: Loadbalancer",
            &["7: {web}: spec.type: Unsupported value: \"Loadbalancer\": supported values: \
                 ClusterIP, NodePort, LoadBalancer, ExternalName"],
        ),
        (
            "ports: [{port: 80}]\nclusterIP: none",
            &["7: {web}: spec.clusterIP: Invalid value: \"none\": must be a valid IP address"],
        ),
        (
            "ports: [{port: 80}]\nclusterIP: 10.96.0.010",
            &["7: {web}: spec.clusterIP: Invalid value: \"10.96.0.010\": must be a valid IP \
                 address"],
        ),
        (
            "ports: [{port: 80}]\nclusterIP: ::ffff:10.96.0.1",
            &["7: {web}: spec.clusterIP: Invalid value: \"::ffff:10.96.0.1\": must not be an \
                 IPv4-mapped IPv6 address; use the IPv4 form"],
        ),
        (
            "ports: [{port: 80}]\nclusterIP: 10.96.0.1\nclusterIPs: [10.96.0.2]",
            &["8: {web}: spec.clusterIPs[0]: Invalid value: must match spec.clusterIP"],
        ),
        (
            "ports: [{port: 80}]\nclusterIPs: [10.96.0.1, 10.96.0.2]",
            &["7: {web}: spec.clusterIPs[1]: Invalid value: at most one address per IP family \
                 is allowed"],
        ),
        (
            "ports: [{port: 80}]\nclusterIPs: [None, 10.96.0.2]",
            &["7: {web}: spec.clusterIPs[0]: Invalid value: None must be the only entry"],
        ),
        (
            "ports: [{port: 80}]\ntype: NodePort\nclusterIP: None",
            &["8: {web}: spec.clusterIP: Invalid value: may not be None for NodePort Services"],
        ),
        (
            "ports: [{port: 80}]\nipFamilies: [IPv4, IPv4]",
            &["7: {web}: spec.ipFamilies[1]: Duplicate value"],
        ),
        (
            "ports: [{port: 80}]\nipFamilies: [ipv4]",
            &["7: {web}: spec.ipFamilies[0]: Unsupported value: \"ipv4\": supported values: \
                 IPv4, IPv6"],
        ),
        (
            "ports: [{port: 80}]\nipFamilies: [IPv6]\nclusterIP: 10.96.0.1",
            &["7: {web}: spec.ipFamilies[0]: Invalid value: IPv6: does not match the family of \
                 10.96.0.1"],
        ),
        (
            "ports: [{port: 80}]\nipFamilies: [IPv6, IPv4]\nipFamilyPolicy: SingleStack",
            &["8: {web}: spec.ipFamilyPolicy: Invalid value: SingleStack does not allow two IP \
                 families"],
        ),
        (
            "ports: [{port: 80}]\nexternalIPs: [127.0.0.1, 169.254.1.1, x]",
            &[
                "7: {web}: spec.externalIPs[0]: Invalid value: \"127.0.0.1\": must not be a \
                 loopback address",
                "7: {web}: spec.externalIPs[1]: Invalid value: \"169.254.1.1\": must not be a \
                 link-local address",
                "7: {web}: spec.externalIPs[2]: Invalid value: \"x\": must be a valid IP address",
            ],
        ),
        (
            "ports: [{port: 80}]\nexternalTrafficPolicy: Local",
            &["7: {web}: spec.externalTrafficPolicy: Forbidden: may only be set for externally \
                 accessible Services"],
        ),
        (
            "ports: [{port: 80}]\ninternalTrafficPolicy: local",
            &["7: {web}: spec.internalTrafficPolicy: Unsupported value: \"local\": supported \
                 values: Cluster, Local"],
        ),
        (
            "ports: [{port: 80}]\nsessionAffinity: ClientIP\nsessionAffinityConfig: {clientIP: {timeoutSeconds: 0}}",
            &["8: {web}: spec.sessionAffinityConfig.clientIP.timeoutSeconds: Invalid value: 0: \
                 must be between 1 and 86400, inclusive"],
        ),
        (
            "ports: [{port: 80}]\nsessionAffinity: ClientIP\nsessionAffinityConfig: {clientIP: {timeoutSeconds: 86401}}",
            &["8: {web}: spec.sessionAffinityConfig.clientIP.timeoutSeconds: Invalid value: \
                 86401: must be between 1 and 86400, inclusive"],
        ),
        (
            "ports: [{port: 80}]\nloadBalancerSourceRanges: [10.0.0.0/8]",
            &["7: {web}: spec.loadBalancerSourceRanges: Forbidden: may only be set when type is \
                 LoadBalancer"],
        ),
        (
            "ports: [{port: 80}]\ntype: LoadBalancer\nloadBalancerSourceRanges: [10.0.0.0, 10.0.0.0/33]",
            &[
                "8: {web}: spec.loadBalancerSourceRanges[0]: Invalid value: \"10.0.0.0\": must be \
                 a CIDR with a prefix length, such as 192.0.2.0/24",
                "8: {web}: spec.loadBalancerSourceRanges[1]: Invalid value: \"10.0.0.0/33\": must \
                 be a valid CIDR, such as 192.0.2.0/24",
            ],
        ),
        (
            "ports: [{port: 80}]\nallocateLoadBalancerNodePorts: false",
            &["7: {web}: spec.allocateLoadBalancerNodePorts: Forbidden: may only be set when \
                 type is LoadBalancer"],
        ),
        (
            "ports: [{port: 80}]\ntype: LoadBalancer\nhealthCheckNodePort: 30000",
            &["8: {web}: spec.healthCheckNodePort: Forbidden: may only be set when type is \
                 LoadBalancer and externalTrafficPolicy is Local"],
        ),
        ("type: ExternalName", &["6: {web}: spec.externalName: Required value"]),
        (
            "type: ExternalName\nexternalName: 10.0.0._1",
            &["7: {web}: spec.externalName: Invalid value: must be an RFC 1123 subdomain: at \
                 most 253 lowercase alphanumeric characters, '-' or '.', with each label starting \
                 and ending with an alphanumeric character"],
        ),
        (
            "type: ExternalName\nexternalName: a.example\nclusterIP: 10.96.0.1",
            &["8: {web}: spec.clusterIP: Forbidden: may not be set for ExternalName Services"],
        ),
        (
            "ports: [{port: 80}]\ntrafficDistribution: Close",
            &["7: {web}: spec.trafficDistribution: Unsupported value: \"Close\": supported \
                 values: PreferClose, PreferSameZone, PreferSameNode"],
        ),
        ("ports: {port: 80}", &["6: {web}: spec.ports: Invalid type: got a map, expected a list"]),
        ("ports: [80]", &["6: {web}: spec.ports[0]: Invalid type: got a number, expected a map"]),
    ];
    for (lines, expected) in table {
        let found = refused(&spec(lines));
        // The expected externalName message omits the quoted value.
        let expected: Vec<String> =
            expected.iter().map(|line| line.replace("{web}", web)).collect();
        let relevant: Vec<String> =
            found.iter().map(|line| line.replace("\"10.0.0._1\": ", "")).collect();
        assert!(expected.iter().all(|line| relevant.contains(line)), "{lines}\n{found:#?}");
        assert!(parse(&spec(lines)).accepted.is_empty(), "{lines}");
        assert_eq!(relevant.len(), expected.len(), "{lines}\n{found:#?}");
    }
}

#[test]
fn rejects_invalid_documents() {
    let table: &[(&str, &[&str])] = &[
        ("kind: Service\n", &["1: Service: apiVersion: Required value"]),
        ("apiVersion: v1\n", &["1: document: kind: Required value"]),
        ("- a\n", &["1: document: Invalid type: got a list, expected an object"]),
        ("hello\n", &["1: document: Invalid type: got a string, expected an object"]),
        ("a: [\n", &["1: document: invalid YAML: unclosed bracket '['"]),
        (
            "apiVersion: v1\nkind: Service\nspec: {ports: [{port: 80}]}\n",
            &["1: Service: metadata: Required value"],
        ),
        (
            "apiVersion: v1\nkind: Service\nmetadata: {generateName: a-}\nspec: {ports: [{port: 80}]}\n",
            &["3: Service: metadata.generateName: Forbidden: not supported; set metadata.name"],
        ),
        (
            "apiVersion: v1\nkind: Service\nmetadata: {name: a.b, lables: {}}\nspec: {ports: [{port: 80}]}\n",
            &[
                "3: Service default/a.b: metadata.lables: unknown field; did you mean labels?",
                "3: Service default/a.b: metadata.name: Invalid value: \"a.b\": must be an RFC 1123 \
                 label: at most 63 lowercase alphanumeric characters or '-', starting and ending \
                 with an alphanumeric character",
            ],
        ),
        (
            "apiVersion: v1\nkind: Service\nmetadata: {name: a, namespace: A_b}\nspec: {ports: [{port: 80}]}\n",
            &["3: Service A_b/a: metadata.namespace: Invalid value: \"A_b\": must be an RFC \
                 1123 label: at most 63 lowercase alphanumeric characters or '-', starting and \
                 ending with an alphanumeric character"],
        ),
        (
            "apiVersion: v2\nkind: Service\nmetadata: {name: a}\n",
            &["1: Service default/a: apiVersion: unsupported version \"v2\" for Service; use v1"],
        ),
        (
            "apiVersion: discovery.k8s.io/v1beta1\nkind: EndpointSlice\nmetadata: {name: a}\n",
            &["1: EndpointSlice default/a: apiVersion: unsupported version \"v1beta1\" for \
                 EndpointSlice; use discovery.k8s.io/v1"],
        ),
        (
            "apiVersion: v1\nkind: Endpoints\nmetadata: {name: a}\nsubsets: [{ports: [{}]}]\n",
            &["4: Endpoints default/a: subsets[0].ports[0].port: Required value"],
        ),
        (
            "apiVersion: v1\nkind: List\nitems: 1\n",
            &["3: List: items: Invalid type: got a number, expected a list"],
        ),
    ];
    for (text, expected) in table {
        assert_eq!(refused(text), *expected, "{text}");
    }
}

#[test]
fn other_kinds_are_reported_as_ignored() {
    let text = "\
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: prod}
---
apiVersion: serving.knative.dev/v1
kind: Service
metadata: {name: web}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec: {}
";
    let manifests = parse(text);
    assert_eq!((manifests.accepted.len(), manifests.refused.len()), (0, 0));
    let messages: Vec<String> = manifests
        .ignored
        .iter()
        .map(|i| format!("{}: {}: {}", i.line, i.title, i.reason))
        .collect();
    assert_eq!(
        messages,
        [
            "1: Deployment prod/web: Weft does not create pods; the container runtime attaches \
             them",
            "5: Service default/web: not a networking kind that Weft supports",
        ]
    );

    let [route] = &manifests.delegated[..] else { panic!("{manifests:?}") };
    assert_eq!((route.line, route.title.to_string().as_str()), (9, "HTTPRoute default/web"));
    assert_eq!(route.note, "served by `weft ingress serve`; see `weft ingress check`");
}

#[test]
fn empty_service_fields_get_their_defaults() {
    let empty = "type: ''\nsessionAffinity: ''\nexternalTrafficPolicy: ''\n\
                 sessionAffinityConfig: {clientIP: {timeoutSeconds: 5}}\n\
                 ports: [{port: 80, targetPort: 0, protocol: ''}]";
    assert_eq!(service(empty), service("ports: [{port: 80}]"));
}

#[test]
fn source_ranges_annotation_equals_the_field() {
    let key = "service.beta.kubernetes.io/load-balancer-source-ranges";
    let text = spec("type: LoadBalancer\nports: [{port: 80}]")
        .replace("name: web", &format!("name: web\n  annotations: {{{key}: 10.0.0.0/8}}"));
    let with_field =
        spec("type: LoadBalancer\nports: [{port: 80}]\nloadBalancerSourceRanges: [10.0.0.0/8]");
    assert_eq!(parse(&text).accepted[0].object, parse(&with_field).accepted[0].object);
    assert!(parse(&text.replace("10.0.0.0/8", "office")).accepted.is_empty());
}

#[test]
fn ingress_backends_take_any_service_name() {
    let name = "1".repeat(63);
    for (version, spec) in [
        ("v1", format!("defaultBackend: {{service: {{name: '{name}', port: {{number: 80}}}}}}")),
        ("v1beta1", format!("backend: {{serviceName: '{name}', servicePort: 80}}")),
    ] {
        let text = format!(
            "apiVersion: networking.k8s.io/{version}\nkind: Ingress\nmetadata: {{name: a}}\n\
             spec: {{{spec}}}"
        );
        assert_eq!(refused(&text), Vec::<String>::new());
        let [HttpObject::Ingress(found)] = &parse_with_ingresses(&text).1[..] else { panic!() };
        let backend = ingress::IngressBackend::Number(name.as_str().into(), 80);
        assert_eq!(found.default_backend, Some(backend));
    }
}

#[test]
fn mistyped_kinds_are_rejected_under_the_kind_they_mean() {
    for (version, kind, meant, field) in [
        ("networking.k8s.io/v1", "ingress", "Ingress", "kind"),
        ("networking.k8s.io/v1", "Ingresses", "Ingress", "kind"),
        ("networking.k8s.io/v1", "Ingres", "Ingress", "kind"),
        ("networking.k8s.io/v1", "ing", "Ingress", "kind"),
        ("networking.k8.io/v1", "Ingress", "Ingress", "apiVersion"),
        ("gateway.networking.k8s.io/v1", "Ingress", "Ingress", "apiVersion"),
        ("apps/v1", "Ingress", "Ingress", "apiVersion"),
        ("v1", "Ingress", "Ingress", "apiVersion"),
        ("networking.k8s.io/v1", "Ingressclass", "IngressClass", "kind"),
        ("networking.k8s.io/v1", "IngressClasses", "IngressClass", "kind"),
        ("networking.k8s.io/v2", "IngressClass", "IngressClass", "apiVersion"),
        ("v1", "secrets", "Secret", "kind"),
        ("networking.k8s.io/v1", "Secret", "Secret", "apiVersion"),
        ("networking.k8s.io/v1", "Service", "Service", "apiVersion"),
        ("v1", "svc", "Service", "kind"),
        ("v1", "Endpoint", "Endpoints", "kind"),
        ("core/v1", "Endpoints", "Endpoints", "apiVersion"),
        ("v1", "Configmap", "ConfigMap", "kind"),
        ("v1", "ConfigMaps", "ConfigMap", "kind"),
        ("apps/v1", "ConfigMap", "ConfigMap", "apiVersion"),
    ] {
        let text = format!("apiVersion: {version}\nkind: {kind}\nmetadata: {{name: a}}\n");
        let manifests = parse_for_proxy(&text).0;
        let [refused] = &manifests.refused[..] else { panic!("{text}: {manifests:?}") };
        assert_eq!((refused.title.kind.as_str(), refused.title.name.as_str()), (meant, "a"));
        let hint = refused.problems.iter().find(|problem| problem.field == field);
        assert!(hint.is_some_and(|hint| hint.reason.contains(meant)), "{text}: {refused:?}");
        assert_eq!(parse(&text).refused.is_empty(), meant == "ConfigMap", "{text}");
    }
}

#[test]
fn malformed_types_are_rejected_under_a_kind_that_the_proxy_reports() {
    for (head, kind, ingresses) in [
        ("apiVersion: networking.k8s.io/v1\nkind: Ｉｎｇｒｅｓｓ", "", 0),
        ("apiVersion: networking.k8s.io/v1\nkind: 'Ingress '", "Ingress", 1),
        ("kind: ingress", "Ingress", 1),
        ("kind: secret", "Secret", 0),
    ] {
        let text = format!("{head}\nmetadata: {{name: a}}\nspec: {{rules: [{{host: a}}]}}");
        let (manifests, http) = parse_with_ingresses(&text);
        let [refused] = &manifests.refused[..] else { panic!("{manifests:?}") };
        assert_eq!((refused.title.kind.as_str(), http.len()), (kind, ingresses), "{head}");
    }
}

#[test]
fn similar_kinds_of_other_groups_are_ignored() {
    for (version, kind) in [
        ("config.openshift.io/v1", "Ingress"),
        ("networking.internal.knative.dev/v1alpha1", "Ingress"),
        ("traefik.io/v1alpha1", "IngressRoute"),
        ("apiregistration.k8s.io/v1", "APIService"),
        ("networking.k8s.io/v1", "IPAddress"),
        ("multicluster.x-k8s.io/v1alpha1", "ServiceExport"),
        ("kubelet.config.k8s.io/v1beta1", "KubeletConfiguration"),
        ("v1", "Config"),
    ] {
        let text = format!("apiVersion: {version}\nkind: {kind}\nmetadata: {{name: a}}\n");
        let manifests = parse_for_proxy(&text).0;
        let valid = manifests.ignored.len() + manifests.delegated.len();
        assert_eq!((manifests.refused.len(), valid), (0, 1), "{text}");
    }
}

/// Without its paths, requests would fall through to an Ingress with other access controls.
#[test]
fn mistyped_ingress_keeps_its_rules() {
    let text = "apiVersion: networking.k8s.io/v1\nkind: ingress\nmetadata: {name: a}\n\
                spec: {rules: [{host: shop.test}]}";
    let [HttpObject::Ingress(found)] = &parse_with_ingresses(text).1[..] else { panic!() };
    assert_eq!(found.rules[0].host.as_ref(), "shop.test");
    assert_eq!(
        found.problems.iter().map(ToString::to_string).collect::<Vec<_>>(),
        [
            "kind: no such kind in networking.k8s.io/v1; did you mean Ingress in networking.k8s.io/v1?"
        ]
    );
}

#[test]
fn lists_are_expanded() {
    let text = "\
apiVersion: v1
kind: List
items:
- apiVersion: v1
  kind: Namespace
  metadata: {name: a}
- apiVersion: v1
  kind: NamespaceList
  items:
  - metadata: {name: b}
  - metadata: {name: C}
";
    let manifests = parse(text);
    let names: Vec<String> =
        manifests.accepted.iter().map(|found| found.object.key().to_string()).collect();
    assert_eq!(names, ["Namespace a", "Namespace b"]);
    assert_eq!(manifests.accepted.iter().map(|found| found.line).collect::<Vec<_>>(), [4, 10]);
    assert_eq!(refused(text).len(), 1);
    assert!(
        refused(text)[0].starts_with("11: Namespace C: metadata.name: "),
        "{:?}",
        refused(text)
    );

    let mut nested = "apiVersion: v1\nkind: List\nitems: []\n".to_owned();
    for _ in 0..6 {
        nested = format!(
            "{{apiVersion: v1, kind: List, items: [{}]}}",
            nested.trim().replace('\n', ", ")
        );
        nested = nested.replace(
            "[apiVersion: v1, kind: List, items: []]",
            "[{apiVersion: v1, kind: List, items: []}]",
        );
    }
    assert!(
        refused(&nested)[0].ends_with("items: lists are nested too deeply"),
        "{:?}",
        refused(&nested)
    );
}

#[test]
fn accepts_json_manifests() {
    let text = r#"{
  "kind": "ServiceList", "apiVersion": "v1",
  "items": [
    {"metadata": {"name": "web", "namespace": "a"}, "spec": {"ports": [{"port": 80, "protocol": "TCP"}]}},
    {"metadata": {"name": "db", "namespace": "a"}, "spec": {"ports": [{"port": 0}]}}
  ]
}"#;
    let manifests = parse(text);
    assert_eq!(manifests.accepted[0].object.key().to_string(), "Service a/web");
    assert_eq!(
        refused(text),
        ["5: Service a/db: spec.ports[0].port: Invalid value: 0: must be between 1 and 65535, \
         inclusive"]
    );
}

#[test]
fn invalid_object_does_not_affect_others() {
    let text = format!(
        "{}---\nkind: [\n---\n{}---\napiVersion: v1\nkind: Namespace\nmetadata: {{name: last}}\n",
        spec("ports: [{port: 80}]"),
        spec("ports: [{port: -80}]")
    );
    let manifests = parse(&text);
    let kept: Vec<String> = manifests
        .accepted
        .iter()
        .map(|found| format!("{}: {}", found.line, found.object.key()))
        .collect();
    assert_eq!(kept, ["1: Service default/web", "17: Namespace last"]);
    assert_eq!(
        refused(&text),
        [
            "8: document: invalid YAML: unclosed bracket '['",
            "15: Service default/web: spec.ports[0].port: Invalid value: -80: must be between 1 \
             and 65535, inclusive",
        ]
    );
}

#[test]
fn endpoint_slice_conditions() {
    let text = "\
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: web-1
  labels: {kubernetes.io/service-name: web}
addressType: IPv4
endpoints:
- addresses: [10.244.1.2]
- addresses: [10.244.1.3]
  conditions: {ready: false}
- addresses: [10.244.1.4, 10.244.1.40]
  conditions: {ready: false, serving: true, terminating: true}
  hostname: web-0
  nodeName: n1
  zone: a
  hints: {forZones: [{name: a}], forNodes: [{name: n1}]}
  targetRef: {kind: Pod, name: web-0, namespace: default}
- addresses: [10.244.1.5]
  conditions: {ready: null, serving: null}
  targetRef: {kind: Node, name: n1}
ports:
- {name: http, port: 8080}
- {name: any, protocol: UDP}
";
    let Object::EndpointSlice(slice) = accepted(text) else { panic!() };
    assert_eq!(slice.service.as_deref(), Some("web"));
    let conditions: Vec<_> =
        slice.endpoints.iter().map(|e| (e.ready, e.serving, e.terminating)).collect();
    assert_eq!(
        conditions,
        [(true, true, false), (false, false, false), (false, true, true), (true, true, false)]
    );
    let third = &slice.endpoints[2];
    assert_eq!(third.address.to_string(), "10.244.1.4");
    assert_eq!(third.hostname.as_deref(), Some("web-0"));
    assert_eq!(third.pod, Some(ObjectName::new("default", "web-0")));
    assert_eq!((third.hints.zones.len(), third.hints.nodes.len()), (1, 1));
    assert_eq!(slice.endpoints[3].pod, None);
    assert_eq!((slice.ports[0].protocol, slice.ports[0].port), (Protocol::Tcp, Some(8080)));
    assert_eq!((slice.ports[1].protocol, slice.ports[1].port), (Protocol::Udp, None));
}

#[test]
fn rejects_invalid_slices() {
    let slice = |lines: &str| {
        format!(
            "apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata: {{name: s}}\n{lines}\n"
        )
    };
    let table = [
        ("endpoints: []", "1: {s}: addressType: Required value"),
        (
            "addressType: FQDN",
            "4: {s}: addressType: Unsupported value: FQDN endpoints are not proxied (as in \
             kube-proxy); use IPv4 or IPv6",
        ),
        (
            "addressType: IPv5",
            "4: {s}: addressType: Unsupported value: \"IPv5\": supported values: IPv4, IPv6",
        ),
        (
            "addressType: IPv4\nendpoints: [{addresses: []}]",
            "5: {s}: endpoints[0].addresses: Required value: must contain at least one address",
        ),
        ("addressType: IPv4\nendpoints: [{}]", "5: {s}: endpoints[0].addresses: Required value"),
        (
            "addressType: IPv4\nendpoints: [{addresses: ['fd00::1']}]",
            "5: {s}: endpoints[0].addresses[0]: Invalid value: fd00::1: must be an IPv4 address",
        ),
        (
            "addressType: IPv6\nendpoints: [{addresses: ['fe80::1']}]",
            "5: {s}: endpoints[0].addresses[0]: Invalid value: \"fe80::1\": must not be a \
             link-local address",
        ),
        (
            "addressType: IPv4\nendpoints: [{addresses: [10.0.0.1], conditions: {ready: maybe}}]",
            "5: {s}: endpoints[0].conditions.ready: Invalid type: got a string, expected a \
             boolean",
        ),
        (
            "addressType: IPv4\nendpoints: [{addresses: [10.0.0.1], node: n1}]",
            "5: {s}: endpoints[0].node: unknown field",
        ),
        (
            "addressType: IPv4\nports: [{port: 0}]",
            "5: {s}: ports[0].port: Invalid value: 0: must be between 1 and 65535, inclusive",
        ),
        (
            "addressType: IPv4\nports: [{port: 1}, {port: 2}]",
            "5: {s}: ports[1].name: Duplicate value: \"\"",
        ),
        (
            "addressType: IPv4\nports: [{port: 1, protocol: ICMP}]",
            "5: {s}: ports[0].protocol: Unsupported value: \"ICMP\": supported values: TCP, UDP, \
             SCTP",
        ),
    ];
    for (lines, expected) in table {
        let found = refused(&slice(lines));
        assert_eq!(found, [expected.replace("{s}", "EndpointSlice default/s")], "{lines}");
    }
    let many = vec!["{addresses: [10.0.0.1]}"; 1001].join(", ");
    let found = refused(&slice(&format!("addressType: IPv4\nendpoints: [{many}]")));
    assert_eq!(
        found,
        ["5: EndpointSlice default/s: endpoints: Too many: 1001: must have at most 1000 items"]
    );
}

#[test]
fn pod_networking_fields() {
    let text = "\
apiVersion: v1
kind: Pod
metadata:
  name: web-0
  namespace: prod
  labels: {app: web}
  deletionTimestamp: 2026-01-01T00:00:00Z
spec:
  nodeName: n1
  hostname: web-0
  subdomain: web
  hostNetwork: true
  whateverElse: {a: 1}
  initContainers:
  - {name: once, ports: [{name: once, containerPort: 1}]}
  - {name: sidecar, restartPolicy: Always, ports: [{name: metrics, containerPort: 9090}]}
  containers:
  - name: web
    image: nginx
    ports:
    - {name: http, containerPort: 8080}
    - {containerPort: 53, protocol: UDP, hostPort: 5353, hostIP: 192.0.2.1}
status:
  phase: Running
  podIP: 10.244.1.2
  podIPs: [{ip: 10.244.1.2}, {ip: 'fd00::2'}]
  conditions: [{type: Initialized, status: 'True'}, {type: Ready, status: 'False'}]
";
    let Object::Pod(pod) = accepted(text) else { panic!() };
    assert_eq!(pod.id.to_string(), "prod/web-0");
    let ports: Vec<_> = pod.ports.iter().map(|p| (p.name.as_ref(), p.port, p.protocol)).collect();
    let (tcp, udp) = (Protocol::Tcp, Protocol::Udp);
    assert_eq!(ports, [("http", 8080, tcp), ("", 53, udp), ("metrics", 9090, tcp)]);
    assert_eq!((pod.ports[1].host_port, pod.ports[1].host_ip.is_some()), (Some(5353), true));
    assert_eq!(pod.addresses.len(), 2);
    assert_eq!((pod.ready, pod.finished, pod.terminating), (Some(false), false, true));
    assert!(pod.host_network);

    let status = |status: &str| {
        let text =
            format!("apiVersion: v1\nkind: Pod\nmetadata: {{name: a}}\nspec: {{}}\n{status}\n");
        let Object::Pod(pod) = accepted(&text) else { panic!() };
        (pod.ready, pod.finished, pod.addresses.len())
    };
    assert_eq!(status(""), (None, false, 0));
    assert_eq!(status("status: {podIP: 10.0.0.1}"), (None, false, 1));
    assert_eq!(status("status: {phase: Pending}"), (Some(false), false, 0));
    assert_eq!(status("status: {phase: Failed}"), (None, true, 0));
    assert_eq!(
        status("status: {conditions: [{type: Ready, status: 'True'}]}"),
        (Some(true), false, 0)
    );

    let wrong = "apiVersion: v1\nkind: Pod\nmetadata: {name: a}\nspec:\n  hostname: A\n  containers:\n  - ports: [{containerPort: 0}]\n";
    assert_eq!(
        refused(wrong),
        [
            "5: Pod default/a: spec.hostname: Invalid value: \"A\": must be an RFC 1123 label: at \
             most 63 lowercase alphanumeric characters or '-', starting and ending with an \
             alphanumeric character",
            "7: Pod default/a: spec.containers[0].ports[0].containerPort: Invalid value: 0: must \
             be between 1 and 65535, inclusive",
        ]
    );
}

#[test]
fn nodes_namespaces_and_secrets() {
    let node = "\
apiVersion: v1
kind: Node
metadata: {name: n1, labels: {topology.kubernetes.io/zone: a}}
spec: {podCIDR: 10.244.1.0/24, podCIDRs: [10.244.1.0/24, 'fd00:1::/64'], taints: []}
status:
  addresses: [{type: Hostname, address: n1}, {type: ExternalIP, address: 192.0.2.1}, {type: InternalIP, address: 10.0.0.1}]
";
    let Object::Node(node) = accepted(node) else { panic!() };
    assert_eq!(node.zone().map(AsRef::as_ref), Some("a"));
    let addresses: Vec<String> = node.addresses.iter().map(ToString::to_string).collect();
    assert_eq!(addresses, ["10.0.0.1", "192.0.2.1"]);
    assert_eq!(node.pod_cidrs.len(), 2);

    let namespace = "apiVersion: v1\nkind: Namespace\nmetadata: {name: prod, labels: {team: a}}\nspec: {finalizers: [kubernetes]}\n";
    let Object::Namespace(namespace) = accepted(namespace) else { panic!() };
    let labels: Vec<String> = namespace.labels.iter().map(|(k, v)| format!("{k}={v}")).collect();
    assert_eq!(labels, ["kubernetes.io/metadata.name=prod", "team=a"]);

    let secret = "\
apiVersion: v1
kind: Secret
metadata: {name: tls}
type: kubernetes.io/tls
data: {tls.crt: aGVsbG8=, tls.key: b2xk}
stringData: {tls.key: new}
";
    let Object::Secret(secret) = accepted(secret) else { panic!() };
    assert_eq!(secret.kind.as_ref(), "kubernetes.io/tls");
    assert_eq!(secret.data["tls.crt"].as_ref(), b"hello");
    assert_eq!(secret.data["tls.key"].as_ref(), b"new");
    assert!(!format!("{secret:?}").contains("new") && !format!("{secret:?}").contains("hello"));
    let wrong = "apiVersion: v1\nkind: Secret\nmetadata: {name: tls}\ndata: {a b: aGVsbG8=, c: pass word!}\n";
    assert_eq!(
        refused(wrong),
        [
            "4: Secret default/tls: data[a b]: Invalid key: must be 1 to 253 alphanumeric \
             characters, '-', '_' or '.'",
            "4: Secret default/tls: data[c]: Invalid value: must be base64; use stringData for \
             plain text",
        ]
    );
}

#[test]
fn service_cidrs_have_one_range_of_each_family() {
    let cidrs = |list: &str| {
        format!(
            "apiVersion: networking.k8s.io/v1\nkind: ServiceCIDR\nmetadata: {{name: more}}\nspec: {{cidrs: {list}}}\n\
             status: {{conditions: [{{type: Ready, status: 'True'}}]}}\n"
        )
    };
    let Object::ServiceCidr(both) = accepted(&cidrs("[10.43.0.0/16, 'fd00:43::/112']")) else {
        panic!()
    };
    assert_eq!((both.name.as_ref(), both.ranges.len()), ("more", 2));
    let wrong = |list: &str| refused(&cidrs(list)).join("\n");
    assert!(
        wrong("[10.43.0.0/16, 10.44.0.0/16]").contains("spec.cidrs[1]: Invalid value: at most one")
    );
    assert!(wrong("[]").contains("spec.cidrs: Required value"));
    assert!(wrong("[10.43.0.0]").contains("spec.cidrs[0]"));
}
