image:
  # No image is published. Import your build on every node, or push it to a registry and set
  # pullPolicy to IfNotPresent.
  repository: localhost/weft
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: Never
# For a private registry: [{name: SECRET}], with the Secret in kube-system and, for the Ingress
# controller, in weft-ingress.
imagePullSecrets: []

# Use the address ranges and the kubelet kubeconfig path of k3s as defaults.
k3s: false

# Must match the controller manager's --cluster-cidr. Default: 10.244.0.0/16 (k3s: 10.42.0.0/16).
podRanges: []
# Must match the API server's --service-cluster-ip-range. Default: 10.96.0.0/12 (k3s: 10.43.0.0/16).
serviceRanges: []
# Must match the kubelet's clusterDNS. Default: the tenth address of the first Service range.
dnsAddress: ""
# Must match the kubelet's clusterDomain. Default: cluster.local.
clusterDomain: ""
# API server URLs in failover order. Default: the server in the kubelet's kubeconfig.
apiServers: []
# Address ranges for Services of type LoadBalancer. Only with a pool may nodes write the status of
# Services. Named pools go into extraConfig: docs/load-balancers.md
loadBalancerPool: []

# "auto", "off" or "required": docs/fast-path.md. Default: "auto".
fastPath: ""
# Send pod traffic without encapsulation where possible: docs/fast-path.md#direct-routing
directRouting: false
# "auto" encrypts the tunnels that have a public address. Or "off", "prefer" or "require": docs/encryption.md
encryption: "auto"
# Announce LoadBalancer IPs: docs/bgp.md
bgp:
  asn: 0
  # For example: ["10.0.1.1 as 65001"]
  routers: []
  # A Secret in kube-system whose key `password` is the TCP MD5 password.
  passwordSecret: ""

# With false, weftd gets explicit capabilities: docs/kubernetes.md#least-privilege
privileged: true
# Limit each node's token to its own Node. Set to false before Kubernetes 1.30.
admissionPolicy: true

# The Ingress controller: docs/ingress.md
ingress:
  enabled: false
  # Run on ports 80 and 443 of every node without taints, instead of behind a LoadBalancer Service.
  hostPorts: false
  # The taints that the proxy tolerates, as in a Pod.
  tolerations: []
  replicas: 2
  # Default: any address from loadBalancerPool.
  loadBalancerIP: ""
  # Make `weft` the cluster's default IngressClass.
  defaultClass: false
  # What to do with Ingresses for ingress-nginx: "off", "serve" or "own".
  nginx: "off"
  # Further flags of `weft ingress serve`. They override the chart's own.
  extraArgs: []

# Gateway API: docs/gateway.md. It uses the same proxy, so ingress.replicas, ingress.tolerations and
# ingress.extraArgs apply.
gateway:
  enabled: false

# Remove Weft from all nodes, before `helm uninstall`: docs/kubernetes.md#remove
remove: false

# Additional settings for weft.toml, as TOML text by table name:
#   extraConfig:
#     dns: upstreams = ["192.0.2.53"]
extraConfig: {}
