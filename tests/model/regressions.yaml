# The short scenarios of faults that have been fixed. Seeds would change their meaning with the generator.

recreated-pod-inherits-labels:
  cluster: {nodes: 2, features: [Kubernetes]}
  setup:
  - AddPod: {name: 3, node: 1, app: Db}
  - SetPolicy: [First, {subject: Web, direction: Egress, action: Accept, peer: {App: Db}}]
  steps:
  - Outage: DelayWatches
  - AddPod: {name: 3, node: 1, app: Web}

starting-daemon-admits-denied-client:
  cluster: {nodes: 2, features: [FastPath]}
  setup:
  - AddPod: {name: 3, node: 1, app: Web}
  - AddPod: {name: 4, node: 2, app: Db}
  - SetPolicy: [First, {subject: Db, direction: Ingress, action: Accept, peer: {App: Db}}]
  steps:
  - Daemon: [1, Kill]
  - Daemon: [2, Restart]

denied-node-is-reachable-at-its-gateway:
  cluster: {nodes: 2, features: []}
  setup:
  - AddPod: {name: 3, node: 1, app: Web}
  - SetPolicy: [Admin, {direction: Egress, action: Deny, peer: Nodes}]

plaintext-after-outage-of-second-network:
  cluster: {nodes: 3, features: [RequireEncryption, Nat, SecondNetwork]}
  setup:
  - AddPod: {name: 3, node: 2, app: Web}
  steps:
  - Outage: SecondNetwork
  - Wait: 14

firewall-reload-exposes-holder:
  cluster: {nodes: 2, features: [Egress]}
  setup:
  - AddPod: {name: 3, node: 1, app: Web}
  - SetEgress: {app: Web, holder: 2}
  steps:
  - Damage: [2, ReloadFirewall]

restart-resets-service-connection-to-node:
  cluster: {nodes: 2, features: []}
  setup:
  - AddPod: {name: 3, node: 1, app: Web}
  - SetBackend: [1, {Host: 2}]
  - SetService: [1, {exposure: ClusterIp, is_local: false}]
  steps:
  - Daemon: [2, Stop]
