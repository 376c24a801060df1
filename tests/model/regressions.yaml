# The short scenarios of faults that have been fixed. Seeds would change their meaning with the generator.

recreated-pod-inherits-labels:
  cluster: {nodes: 2, features: [Kubernetes]}
  setup:
  - AddPod: {name: 3, node: 1, app: Db}
  - SetPolicy: [First, {subject: Web, direction: Egress, action: Accept, peer: {App: Db}}]
  steps:
  - Outage: DelayWatches
  - AddPod: {name: 3, node: 1, app: Web}

recreated-pod-misses-egress-address:
  cluster: {nodes: 2, features: [Kubernetes, Egress], focus: External}
  setup:
  - AddPod: {name: 4, node: 2, app: Web}
  - SetEgress: {app: Db}
  steps:
  - Outage: DelayWatches
  - AddPod: {name: 4, node: 2, app: Db}

starting-daemon-admits-denied-client:
  cluster: {nodes: 2, features: [FastPath], focus: Pod}
  setup:
  - AddPod: {name: 3, node: 1, app: Web}
  - AddPod: {name: 4, node: 2, app: Db}
  - SetPolicy: [First, {subject: Db, direction: Ingress, action: Accept, peer: {App: Db}}]
  steps:
  - Daemon: [1, Kill]
  - Daemon: [2, Restart]

starting-daemon-lets-denied-client-out:
  cluster: {nodes: 3, features: [FastPath], focus: ClusterIp}
  setup:
  - AddPod: {name: 3, node: 2, app: Db}
  - SetService: [1, {exposure: {LoadBalancer: First}, is_local: false}]
  - SetBackend: [1, {Host: 3}]
  - SetPolicy: [Second, {direction: Egress, action: Accept, peer: Any, protocol: Tcp}]
  steps:
  - Daemon: [2, Stop]

denied-node-is-reachable-at-its-gateway:
  cluster: {nodes: 2, features: [], focus: Gateway}
  setup:
  - AddPod: {name: 3, node: 1, app: Web}
  - SetPolicy: [Admin, {direction: Egress, action: Deny, peer: Nodes}]

plaintext-after-outage-of-second-network:
  cluster: {nodes: 3, features: [RequireEncryption, Nat, SecondNetwork], focus: SecondAddress}
  setup:
  - AddPod: {name: 3, node: 2, app: Web}
  steps:
  - Outage: SecondNetwork
  - Wait: 14

firewall-reload-exposes-holder:
  cluster: {nodes: 2, features: [Egress], focus: External}
  setup:
  - AddPod: {name: 3, node: 1, app: Web}
  - SetEgress: {app: Web, holder: 2}
  steps:
  - Damage: [2, ReloadFirewall]

restart-resets-service-connection-to-node:
  cluster: {nodes: 2, features: [], focus: ClusterIp}
  setup:
  - AddPod: {name: 3, node: 1, app: Web}
  - SetBackend: [1, {Host: 2}]
  - SetService: [1, {exposure: ClusterIp, is_local: false}]
  steps:
  - Daemon: [2, Stop]

crash-resets-service-connection-to-node:
  cluster: {nodes: 2, features: [FastPath, PreferEncryption], focus: ClusterIp}
  setup:
  - AddPod: {name: 1, node: 1, app: Web}
  - SetBackend: [1, {Host: 2}]
  - SetService: [1, {exposure: ClusterIp, is_local: false}]
  steps:
  - Daemon: [2, Kill]
  - Wait: 6

# It needs a false positive of the filter for Service addresses, which the virtual driver has with this set-up.
new-tables-break-egress-connection:
  cluster: {nodes: 2, features: [Egress], focus: External}
  setup:
  - {AddPod: {name: 1, node: 1, app: Db}}
  - {AddPod: {name: 3, node: 2, app: Web}}
  - {AddPod: {name: 4, node: 1, app: Db}}
  - {SetBackend: [1, {Pods: Web}]}
  - {SetService: [1, {exposure: {LoadBalancer: Second}, is_local: false}]}
  - {SetBackend: [2, {Pods: Db}]}
  - {SetService: [2, {exposure: NodePort, is_local: false}]}
  - {SetPolicy: [Admin, {subject: null, direction: Egress, action: Accept, peer: ExternalName, protocol: Tcp}]}
  - {SetPolicy: [First, {subject: Db, direction: Ingress, action: Accept, peer: {App: Db}, protocol: Udp}]}
  - {SetPolicy: [Admin, {subject: Db, direction: Egress, action: Accept, peer: ExternalNetwork, protocol: Tcp}]}
  - {SetEgress: {app: Web, holder: 1}}
  steps:
  - {RemovePod: 1}

# A new MTU restarts gossip, and the node took the others for external hosts until it had rejoined.
egress-address-towards-forgotten-node:
  cluster: {nodes: 2, features: [Egress], focus: Underlay}
  setup:
  - AddPod: {name: 4, node: 1, app: Web}
  - SetEgress: {app: Web, holder: 1}
  steps:
  - ToggleMtu: 1

# A daemon that started alone took the absent node for an external host.
egress-address-towards-absent-node:
  cluster: {nodes: 2, features: [Egress], focus: Underlay}
  setup:
  - AddPod: {name: 4, node: 1, app: Web}
  - SetEgress: {app: Web, holder: 1}
  steps:
  - Outage: {Unplug: 2}
  - Daemon: [1, Restart]
  - Wait: 6

# Without gossip's file, a restarted daemon did not wait for the other nodes.
lost-gossip-file-resets-connections:
  cluster: {nodes: 2, features: [], focus: NodePort}
  setup:
  - SetBackend: [1, {Host: 1}]
  - SetService: [1, {exposure: NodePort, is_local: false}]
  steps:
  - Daemon: [2, {LoseFile: Gossip}]

# After a restart, saved affinity led to an endpoint that the Service no longer had.
affinity-overrides-local-policy-after-restart:
  cluster: {nodes: 2, features: []}
  setup:
  - AddPod: {name: 4, node: 1, app: Web}
  - SetBackend: [2, {Host: 2}]
  - SetService: [2, {exposure: {LoadBalancer: First}, is_local: true}]
  steps:
  - Daemon: [1, Restart]
  - SetBackend: [2, {Host: 1}]
  - Wait: 1

# A daemon that started alone sent open connections to the absent node through the host, which reset them.
start-in-outage-resets-connections:
  cluster: {nodes: 2, features: [], focus: Underlay}
  setup:
  - AddPod: {name: 4, node: 1, app: Db}
  steps:
  - Outage: {Partition: 1}
  - Daemon: [1, Crash]
  - Wait: 6

# A daemon that started while another was down forgot the addresses of that node.
start-forgets-absent-node:
  cluster: {nodes: 2, features: [], focus: Underlay}
  setup:
  - AddPod: {name: 3, node: 1, app: Web}
  steps:
  - Daemon: [2, Kill]
  - Daemon: [1, Restart]
  - Wait: 6

# A daemon that started alone had forgotten that a tunnel leads to the further addresses of the absent node.
start-in-outage-resets-connections-to-second-address:
  cluster: {nodes: 2, features: [PreferEncryption, SecondNetwork], focus: SecondAddress}
  setup:
  - AddPod: {name: 3, node: 1, app: Db}
  steps:
  - Outage: {Partition: 2}
  - Daemon: [1, Restart]
  - Wait: 6

# After a restart, a saved UDP flow kept its remote endpoint, although the traffic policy had become `Local`.
saved-flow-ignores-traffic-policy:
  cluster: {nodes: 2, features: [], focus: NodePort}
  setup:
  - AddPod: {name: 2, node: 2, app: Web}
  - AddPod: {name: 3, node: 1, app: Web}
  - SetService: [1, {exposure: NodePort, is_local: false}]
  steps:
  - SetService: [1, {exposure: ClusterIp, is_local: false}]
  - Settle
  - Daemon: [1, Kill]
  - Settle
  - SetService: [1, {exposure: NodePort, is_local: true}]

# After an invalid edit, an object's last valid version applied only until the daemon restarted.
restart-forgets-last-valid-version:
  cluster: {nodes: 2, features: [], focus: ClusterIp}
  setup:
  - SetService: [1, {exposure: ClusterIp, is_local: false}]
  steps:
  - Invalidate: {Service: 1}
  - Settle
  - Daemon: [1, Restart]

# A `nodes` peer missed a node's further address, and an isolated pod could not reach its own node there.
policies-miss-further-addresses:
  cluster: {nodes: 2, features: [SecondNetwork], focus: SecondAddress}
  setup:
  - AddPod: {name: 3, node: 1, app: Db}
  - SetPolicy: [Admin, {direction: Egress, action: Deny, peer: Nodes}]

# A pod used its egress address for a node's further address.
egress-address-towards-node:
  cluster: {nodes: 2, features: [SecondNetwork, Egress], focus: SecondAddress}
  setup:
  - AddPod: {name: 1, node: 1, app: Db}
  - SetEgress: {app: Db, holder: 1}

# A `Deny` rule for `nodes` missed a node that gossip did not list as alive.
denied-node-is-reachable-while-away:
  cluster: {nodes: 2, features: [FastPath], focus: Gateway}
  setup:
  - AddPod: {name: 1, node: 1, app: Db}
  - SetPolicy: [Admin, {direction: Egress, action: Deny, peer: Nodes}]
  steps:
  - Daemon: [2, Stop]
  - Wait: 1

# An `Accept` rule for `nodes` missed the first address of a node's subnet.
accept-misses-gateway:
  cluster: {nodes: 2, features: [], focus: Gateway}
  setup:
  - AddPod: {name: 3, node: 1, app: Db}
  - SetPolicy: [Admin, {direction: Egress, action: Accept, peer: Nodes}]
  - SetPolicy: [First, {direction: Egress, action: Accept, peer: {App: Db}}]

# After a node's address had changed, its wildcard UDP server answered open flows from the former one.
host-replies-from-former-address:
  cluster: {nodes: 2, features: [], focus: ClusterIp}
  setup:
  - AddPod: {name: 2, node: 2, app: Db}
  - SetBackend: [1, {Host: 2}]
  - SetService: [1, {exposure: ClusterIp, is_local: false}]
  steps:
  - Renumber: 2

# A restarted daemon forgot on which further networks its peers had answered, and took their addresses there for external ones.
plaintext-to-second-network-after-restart:
  cluster: {nodes: 3, features: [RequireEncryption, Nat, SecondNetwork], focus: SecondAddress}
  setup:
  - AddPod: {name: 2, node: 2, app: Web}
  - AddPod: {name: 3, node: 3, app: Web}
  steps:
  - Outage: SecondNetwork
  - Daemon: [3, Restart]
  - Wait: 14

# A crash restored the Kubernetes objects of up to 30 s before.
crash-restores-older-objects:
  cluster: {nodes: 2, features: [Kubernetes], focus: Pod}
  setup:
  - AddPod: {name: 3, node: 1, app: Web}
  - AddPod: {name: 4, node: 1, app: Db}
  - SetPolicy: [First, {subject: Db, direction: Ingress, action: Accept, peer: {App: Db}}]
  steps:
  - Outage: DelayWatches
  - Daemon: [1, Crash]
  - Wait: 6

# An open UDP flow to a host port could get SNAT when a new pod took the port over.
udp-flow-reaches-new-owner-of-host-port:
  cluster: {nodes: 2, features: [], focus: HostPort}
  setup:
  - AddPod: {name: 1, node: 1, app: Web}
  - SetPolicy: [First, {subject: Db, direction: Ingress, action: Accept, peer: {App: Web}}]
  steps:
  - AddPod: {name: 1, node: 1, app: Db}

# A pod used its egress address for a node's new address.
egress-address-towards-new-node-address:
  cluster: {nodes: 2, features: [Egress], focus: Underlay}
  setup:
  - AddPod: {name: 4, node: 1, app: Web}
  - SetEgress: {app: Web, holder: 1}
  steps:
  - Renumber: 2

# A `Deny` rule for `nodes` missed a node's new address.
denied-node-is-reachable-at-new-address:
  cluster: {nodes: 2, features: [], focus: Underlay}
  setup:
  - AddPod: {name: 4, node: 1, app: Db}
  - SetPolicy: [Baseline, {direction: Egress, action: Deny, peer: Nodes}]
  steps:
  - Renumber: 2

# Pods reached a node's new address in plaintext.
plaintext-to-new-node-address:
  cluster: {nodes: 2, features: [RequireEncryption], focus: FloatingAddress}
  setup:
  - AddPod: {name: 3, node: 1, app: Web}
  steps:
  - MoveAddress: 2

# UDP flows kept an egress address that was deleted while its holder's daemon was down.
udp-flow-keeps-deleted-egress-address:
  cluster: {nodes: 2, features: [FastPath, Egress], focus: External}
  setup:
  - AddPod: {name: 1, node: 1, app: Web}
  - SetEgress: {app: Web, holder: 1}
  steps:
  - Daemon: [1, Kill]
  - Delete: Egress

# Pods' addresses left the node until the nftables table was restored.
pod-addresses-leak-without-rules:
  cluster: {nodes: 2, features: [], focus: External}
  setup:
  - AddPod: {name: 4, node: 1, app: Db}
  steps:
  - Damage: [1, FlushRuleset]

# A node passed on the tunnelled packets for an address that it had just lost.
pod-address-leaks-from-former-owner:
  cluster: {nodes: 3, features: [PreferEncryption], focus: FloatingAddress}
  setup:
  - AddPod: {name: 2, node: 2, app: Web}
  - MoveAddress: 3
  steps:
  - MoveAddress: 1

# An isolated pod followed an address of its own node to the next owner.
isolated-pod-follows-address-of-its-node:
  cluster: {nodes: 3, features: [], focus: FloatingAddress}
  setup:
  - AddPod: {name: 2, node: 2, app: Db}
  - SetPolicy: [Second, {direction: Egress, action: Accept, peer: {App: Db}, protocol: Tcp}]
  - MoveAddress: 2
  steps:
  - MoveAddress: 3

# The holder of an egress address delivered relayed packets to its new address, which a rule for `nodes` denied.
denied-holder-is-reachable-at-new-address:
  cluster: {nodes: 2, features: [Egress], focus: FloatingAddress}
  setup:
  - AddPod: {name: 2, node: 2, app: Web}
  steps:
  - SetEgress: {app: Web, holder: 1}
  - Settle
  - SetPolicy: [Admin, {direction: Egress, action: Deny, peer: Nodes}]
  - Settle
  - MoveAddress: 1

# SNAT hid a denied pod from the host ports of a node that gossip had lost.
denied-pod-is-reachable-at-port-of-absent-node:
  cluster: {nodes: 2, features: [], focus: HostPort}
  setup:
  - AddPod: {name: 1, node: 1, app: Web}
  - AddPod: {name: 4, node: 2, app: Db}
  - SetPolicy: [Admin, {direction: Egress, action: Deny, peer: {App: Web}}]
  steps:
  - Outage: {Unplug: 2}
  - Wait: 6

# After a first policy, a late reply counted as the start of its UDP flow.
first-policy-reverses-connections:
  cluster: {nodes: 2, features: [DualStack]}
  setup:
  - AddPod: {name: 4, node: 1, app: Web}
  - AddPod: {name: 3, node: 2, app: Db}
  steps:
  - Outage: Degrade
  - Wait: 1
  - SetPolicy: [First, {subject: Web, direction: Egress, action: Accept, peer: {App: Web}}]
  - Wait: 1

# A node without a daemon applied a former pod's policies to its successor.
reused-address-inherits-access:
  cluster: {nodes: 2, features: [FastPath, StickyAddresses], focus: Pod}
  setup:
  - AddPod: {name: 3, node: 1, app: Db}
  - AddPod: {name: 4, node: 2, app: Db}
  - SetPolicy: [First, {subject: Db, direction: Ingress, action: Accept, peer: {App: Db}}]
  steps:
  - Daemon: [2, Stop]
  - AddPod: {name: 3, node: 1, app: Web}

# A node remembered only a former address of one peer, so that the cluster split after two restarts.
restart-after-renumbering:
  cluster: {nodes: 3, features: [], focus: ClusterIp}
  setup:
  - AddPod: {name: 2, node: 2, app: Web}
  - AddPod: {name: 3, node: 3, app: Web}
  - AddPod: {name: 4, node: 1, app: Db}
  - SetService: [2, {exposure: {LoadBalancer: Second}, is_local: false}]
  - SetPolicy: [Baseline, {subject: Web, direction: Ingress, action: Deny, peer: {App: Web}, protocol: Tcp}]
  steps:
  - Renumber: 2
  - Settle
  - Renumber: 2
  - Renumber: 2
  - Settle
  - Daemon: [3, Restart]
  - Daemon: [1, Restart]

# A node that was cut off took its silent peers for informed about a reused address.
reused-address-in-partition:
  cluster: {nodes: 3, features: [RequireEncryption, Nat, StickyAddresses], focus: Pod}
  setup:
  - AddPod: {name: 2, node: 2, app: Db}
  - AddPod: {name: 3, node: 3, app: Web}
  - SetPolicy: [First, {direction: Ingress, action: Accept, peer: {App: Web}}]
  steps:
  - Outage: {Partition: 3}
  - AddPod: {name: 3, node: 3, app: Db}
  - Wait: 14

# SNAT hid a denied pod from a node that still served a removed LoadBalancer IP.
denied-pod-at-removed-load-balancer:
  cluster: {nodes: 3, features: [], focus: LoadBalancer}
  setup:
  - AddPod: {name: 1, node: 1, app: Db}
  - AddPod: {name: 3, node: 2, app: Web}
  - AddPod: {name: 4, node: 3, app: Db}
  - SetBackend: [1, {Pods: Web}]
  - SetBackend: [2, {Pods: Web}]
  - SetService: [2, {exposure: {LoadBalancer: First}, is_local: false}]
  - SetPolicy: [Baseline, {subject: Web, direction: Ingress, action: Deny, peer: {App: Web}}]
  steps:
  - AddPod: {name: 1, node: 1, app: Web}
  - Settle
  - SetService: [2, {exposure: ClusterIp, is_local: false}]

# A booting host opened a connection in plaintext, and its replies stayed so after the daemon had started.
replies-after-quick-reboot:
  cluster: {nodes: 3, features: [RequireEncryption, SecondNetwork]}
  setup:
  - AddPod: {name: 1, node: 1, app: Db}
  - AddPod: {name: 3, node: 3, app: Web}
  - AddPod: {name: 4, node: 1, app: Web}
  - SetBackend: [1, {Pods: Web}]
  - SetService: [1, {exposure: NodePort, is_local: false}]
  - SetBackend: [2, {Host: 2}]
  - SetService: [2, {exposure: NodePort, is_local: false}]
  - SetPolicy: [Baseline, {subject: Db, direction: Ingress, action: Deny, peer: {App: Web}}]
  steps:
  - Wait: 1
  - Settle
  - Reboot: 2

backend-changes-behind-firewall:
  cluster: {nodes: 2, features: [FastPath, Link]}
  setup:
  - AddPod: {name: 1, node: 1, app: Web}
  - AddPod: {name: 2, node: 2, app: Web}
  - SetService: [1, {exposure: {LoadBalancer: First}, is_local: false}]
  - SetBackend: [2, {Host: 2}]
  - SetService: [2, {exposure: NodePort, is_local: false}]
  steps:
  - ToggleFirewall
  - ToggleTenant: 4
  - ToggleTenant: 3
  - Proxy: Protect
  - LinkOverNetwork
  - Settle
  - ToggleTenant: 1
  - ToggleTenant: 2
  - Proxy: Invalidate
  - Proxy: Restart
  - SetBackend: [2, {Pods: Web}]
  - Link
  - Settle
  - Reboot: 2
  - ToggleTenant: 4
  - SetBackend: [2, {Host: 1}]
  - Proxy: Unprotect
  - Settle
  - ToggleFirewall

watches-after-new-address:
  cluster: {nodes: 2, features: [Kubernetes], focus: ClusterIp}
  setup:
  - AddPod: {name: 1, node: 2, app: Db}
  - SetBackend: [2, {Host: 2}]
  - SetService: [2, {exposure: ClusterIp, is_local: false}]
  steps:
  - Renumber: 2

idle-udp-flow-reaches-former-endpoint:
  cluster: {nodes: 3, features: [], focus: LoadBalancer}
  setup:
  - AddPod: {name: 1, node: 1, app: Web}
  - AddPod: {name: 2, node: 2, app: Db}
  - AddPod: {name: 3, node: 3, app: Db}
  - AddPod: {name: 4, node: 1, app: Db}
  - SetBackend: [1, {Pods: Web}]
  - SetService: [1, {exposure: {LoadBalancer: Second}, is_local: false}]
  - SetBackend: [2, {Pods: Db}]
  - SetService: [2, {exposure: {LoadBalancer: First}, is_local: false}]
  steps:
  - Daemon: [2, Kill]
  - Settle
  - SetBackend: [2, {Pods: Web}]
  - Settle
  - Daemon: [2, Stop]
  - Daemon: [1, Crash]

damaged-egress-file-exposes-node-address:
  cluster: {nodes: 2, features: [Kubernetes, Egress], focus: External}
  setup:
  - AddPod: {name: 2, node: 2, app: Web}
  - AddPod: {name: 4, node: 2, app: Db}
  - SetEgress: {app: Web, holder: 1}
  steps:
  - Outage: DelayWatches
  - Daemon: [2, {LoseFile: Egress}]
  - Wait: 1
  - Diagnose

new-pod-reaches-new-address-of-holder:
  cluster: {nodes: 2, features: [RequireEncryption, Egress], focus: FloatingAddress}
  setup:
  - AddPod: {name: 1, node: 1, app: Db}
  - AddPod: {name: 3, node: 2, app: Db}
  - AddPod: {name: 4, node: 1, app: Web}
  - SetBackend: [1, {Pods: Db}]
  - SetBackend: [2, {Pods: Web}]
  - SetEgress: {app: Db, holder: null}
  steps:
  - SetPolicy: [Admin, {subject: Db, direction: Egress, action: Deny, peer: Nodes, protocol: Udp}]
  - Settle
  - MoveAddress: 1
  - AddPod: {name: 6, node: 2, app: Db}

new-address-of-former-holder:
  cluster: {nodes: 2, features: [RequireEncryption, Egress], focus: FloatingAddress}
  setup:
  - AddPod: {name: 3, node: 2, app: Db}
  - SetEgress: {app: Db, holder: 1}
  - SetPolicy: [Admin, {subject: Db, direction: Egress, action: Deny, peer: Nodes, protocol: Udp}]
  steps:
  - Delete: Egress
  - MoveAddress: 1

reordered-fragments-are-dropped:
  cluster: {nodes: 2, features: [], focus: ClusterIp}
  setup:
  - AddPod: {name: 1, node: 1, app: Web}
  - AddPod: {name: 2, node: 2, app: Db}
  - SetService: [1, {exposure: ClusterIp, is_local: false}]
  - SetService: [2, {exposure: ClusterIp, is_local: false}]
  steps:
  - Outage: Degrade
  - Diagnose

new-traffic-policy-resets-connections:
  cluster: {nodes: 2, features: [], focus: NodePort}
  setup:
  - AddPod: {name: 3, node: 1, app: Web}
  - AddPod: {name: 4, node: 2, app: Web}
  - SetService: [1, {exposure: NodePort, is_local: true}]
  steps:
  - SetService: [1, {exposure: NodePort, is_local: false}]

denied-flow-blocks-allowed-peer:
  cluster: {nodes: 2, features: [], focus: HostPort}
  setup:
  - SetPolicy: [First, {direction: Ingress, action: Accept, peer: Any}]
  - AddPod: {name: 1, node: 1, app: Web}
  steps:
  - SetPolicy: [Second, {direction: Egress, action: Accept, peer: {App: Db}}]

stalled-watch-is-not-reported:
  cluster: {nodes: 2, features: [Kubernetes], focus: Pod}
  setup:
  - AddPod: {name: 3, node: 1, app: Web}
  - SetPolicy: [First, {subject: Web, direction: Egress, action: Accept, peer: {App: Db}}]
  steps:
  - Outage: DelayWatches
  - AddPod: {name: 4, node: 2, app: Db}
  - Diagnose

explain-stops-at-other-node:
  cluster: {nodes: 2, features: [], focus: HostPort}
  setup:
  - AddPod: {name: 2, node: 2, app: Db}
  - SetPolicy: [First, {direction: Ingress, action: Accept, peer: {App: Db}}]

greeted-peer-passes-rule-for-requests:
  cluster: {nodes: 2, features: [], focus: HostPort}
  setup:
  - AddPod: {name: 1, node: 1, app: Web}
  - SetPolicy: [First, {direction: Egress, action: Accept, peer: {App: Db}}]
  steps:
  - ToggleFirewall

denied-node-ends-connection-to-former-local-port:
  cluster: {nodes: 2, features: [], focus: NodePort}
  setup:
  - AddPod: {name: 1, node: 1, app: Db}
  - AddPod: {name: 2, node: 2, app: Web}
  - SetBackend: [1, {Pods: Web}]
  - SetService: [1, {exposure: NodePort, is_local: true}]
  steps:
  - SetService: [1, {exposure: NodePort, is_local: false}]
  - Settle
  - SetPolicy: [Admin, {subject: Db, direction: Egress, action: Deny, peer: Nodes, protocol: Tcp}]

plaintext-between-renumbered-hosts:
  cluster: {nodes: 3, features: [FastPath, RequireEncryption], focus: HostPort}
  setup:
  - AddPod: {name: 2, node: 2, app: Web}
  steps:
  - Renumber: 2
  - Renumber: 3

# The repetitions make the race likelier.
pod-change-resets-egress-connection:
  cluster: {nodes: 3, features: [FastPath, PreferEncryption, Egress], focus: External}
  setup:
  - AddPod: {name: 2, node: 2, app: Web}
  - AddPod: {name: 3, node: 3, app: Web}
  - AddPod: {name: 4, node: 1, app: Web}
  - AddPod: {name: 5, node: 3, app: Web}
  - AddPod: {name: 6, node: 1, app: Web}
  - SetEgress: {app: Web, holder: 2}
  steps:
  - AddPod: {name: 2, node: 2, app: Db}
  - AddPod: {name: 2, node: 2, app: Web}
  - AddPod: {name: 2, node: 2, app: Db}
  - AddPod: {name: 2, node: 2, app: Web}
  - AddPod: {name: 2, node: 2, app: Db}

start-without-gossip-file-loses-affinity:
  cluster: {nodes: 3, features: [RequireEncryption, Nat, SecondNetwork]}
  setup:
  - AddPod: {name: 1, node: 1, app: Web}
  - AddPod: {name: 2, node: 2, app: Db}
  - AddPod: {name: 3, node: 3, app: Web}
  - AddPod: {name: 4, node: 1, app: Db}
  - SetBackend: [1, {Host: 1}]
  - SetService: [1, {exposure: ClusterIp, is_local: true}]
  - SetBackend: [2, {Pods: Web}]
  - SetService: [2, {exposure: {LoadBalancer: Second}, is_local: false}]
  steps:
  - Daemon: [1, {LoseFile: Gossip}]
  - AddPod: {name: 2, node: 1, app: Web}
  - Wait: 14

restarted-container-is-cut-off:
  cluster: {nodes: 2, features: [], focus: Pod}
  setup:
  - AddPod: {name: 3, node: 1, app: Web}
  - AddPod: {name: 4, node: 2, app: Db}
  - SetPolicy: [First, {subject: Db, direction: Ingress, action: Accept, peer: {App: Web}}]
  steps:
  - RestartPod: 3

router-gets-a-new-public-address:
  cluster: {nodes: 3, features: [RequireEncryption, Nat]}
  setup:
  - AddPod: {name: 1, node: 1, app: Web}
  - AddPod: {name: 2, node: 2, app: Db}
  - AddPod: {name: 3, node: 3, app: Web}
  steps:
  - RenumberNat: 2
  - Settle
  - Daemon: [2, Stop]
  - RenumberNat: 2
