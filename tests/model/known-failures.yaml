# The faults that the model finds in Weft. Each scenario must keep failing until its fault is fixed; then
# move it to regressions.yaml. `src/known.rs` describes the fields.

- name: explain-stops-at-other-node
  description: >-
    `weft explain` does not follow a connection to another node's host port or NodePort, and reports it as
    forwarded although a policy or a missing endpoint stops it.
  symptoms: [WrongExplanation]
  targets: [HostPort, NodePort]
  scenario:
    cluster: {nodes: 2, features: []}
    setup:
    - AddPod: {name: 2, node: 2, app: Db}
    - SetPolicy: [First, {direction: Ingress, action: Accept, peer: {App: Db}}]

- name: policies-miss-further-addresses
  description: >-
    Policies do not always take a node's further address for the node. A `nodes` peer misses it, and an isolated
    pod cannot reach its own node there.
  symptoms: [WrongExplanation, Unreachable, DeniedArrival, BrokenConnection]
  clients: [Pod]
  targets: [SecondAddress, FloatingAddress]
  needs: [SetPolicy, Egress]
  scenario:
    cluster: {nodes: 2, features: [SecondNetwork]}
    setup:
    - AddPod: {name: 3, node: 1, app: Db}
    - SetPolicy: [Admin, {direction: Egress, action: Deny, peer: Nodes}]

- name: accept-misses-gateway
  description: A `Deny` rule for `nodes` covers the first address of a node's subnet, but an `Accept` rule does not.
  symptoms: [WrongExplanation, Unreachable, BrokenConnection]
  clients: [Pod]
  targets: [Gateway]
  needs: [Admin, Accept, Nodes]
  scenario:
    cluster: {nodes: 2, features: []}
    setup:
    - AddPod: {name: 3, node: 1, app: Db}
    - SetPolicy: [Admin, {direction: Egress, action: Accept, peer: Nodes}]
    - SetPolicy: [First, {direction: Egress, action: Accept, peer: {App: Db}}]

- name: first-policy-reverses-connections
  description: >-
    When a pod gets its first policy, Weft guesses which side has opened its older connections. A wrong guess
    keeps a denied connection, or stops an allowed one.
  symptoms: [DeniedArrival, BrokenConnection, Unreachable]
  transports: [OpenTcp, OpenUdp]
  during: [SetPolicy, Relabel]
  scenario:
    cluster: {nodes: 2, features: [DualStack]}
    setup:
    - AddPod: {name: 4, node: 1, app: Web}
    - AddPod: {name: 3, node: 2, app: Db}
    steps:
    - Outage: Degrade
    - Wait: 1
    - SetPolicy: [First, {subject: Web, direction: Egress, action: Accept, peer: {App: Web}}]
    - Wait: 1

- name: denied-flow-blocks-allowed-peer
  description: >-
    After an egress policy has ended a pod's UDP flow, its peer's datagrams still count as replies. They are
    dropped for as long as it sends, although the policies let it open a flow.
  symptoms: [Unreachable]
  clients: [External]
  targets: [HostPort]
  transports: [OpenUdp]
  needs: [SetPolicy, Egress]
  scenario:
    cluster: {nodes: 2, features: []}
    setup:
    - SetPolicy: [First, {direction: Ingress, action: Accept, peer: Any}]
    - AddPod: {name: 1, node: 1, app: Web}
    steps:
    - SetPolicy: [Second, {direction: Egress, action: Accept, peer: {App: Db}}]

- name: reused-address-inherits-access
  description: >-
    A new pod has the access and the Service traffic of the pod that had its address, on every node that has not
    heard of the change, such as one whose daemon is down.
  symptoms: [DeniedArrival, WrongServer]
  needs: [StickyAddresses]
  during: [AddPod]
  scenario:
    cluster: {nodes: 2, features: [FastPath, StickyAddresses]}
    setup:
    - AddPod: {name: 3, node: 1, app: Db}
    - AddPod: {name: 4, node: 2, app: Db}
    - SetPolicy: [First, {subject: Db, direction: Ingress, action: Accept, peer: {App: Db}}]
    steps:
    - Daemon: [2, Stop]
    - AddPod: {name: 3, node: 1, app: Web}

- name: restart-forgets-last-valid-version
  description: After an invalid edit, an object's last valid version applies only until the daemon restarts.
  symptoms: [WrongInventory, WrongExplanation, WrongDnsAnswer, Unreachable, BrokenConnection]
  needs: [Invalidate]
  during: [Daemon, Reboot]
  scenario:
    cluster: {nodes: 2, features: []}
    setup:
    - SetService: [1, {exposure: ClusterIp, is_local: false}]
    steps:
    - Invalidate: {Service: 1}
    - Settle
    - Daemon: [1, Restart]

- name: pod-addresses-leak-without-rules
  description: Until Weft has restored its nftables table, packets leave the node with pods' source addresses.
  symptoms: [LeakedAddress, WrongSource]
  during: [FlushRuleset, ReloadFirewall]
  scenario:
    cluster: {nodes: 2, features: []}
    setup:
    - AddPod: {name: 4, node: 1, app: Db}
    steps:
    - Damage: [1, FlushRuleset]

- name: plaintext-to-new-node-address
  description: With `require`, pods reach a node's new address in plaintext until gossip has announced it.
  symptoms: [Plaintext]
  needs: [RequireEncryption]
  during: [MoveAddress, Renumber]
  scenario:
    cluster: {nodes: 2, features: [RequireEncryption]}
    setup:
    - AddPod: {name: 3, node: 1, app: Web}
    steps:
    - MoveAddress: 2

- name: plaintext-from-unprepared-host
  description: >-
    With `require`, a host's own packets for pods and Services leave in plaintext after a boot until its daemon has
    run, and after damage to the host until that is repaired.
  symptoms: [Plaintext]
  clients: [Node]
  needs: [RequireEncryption]
  during: [Reboot, Damage]
  scenario:
    cluster: {nodes: 2, features: [RequireEncryption]}
    setup:
    - AddPod: {name: 3, node: 1, app: Db}
    steps:
    - Reboot: 2

- name: plaintext-from-host-to-node-port
  description: >-
    With `require`, a host's own packets for another node's NodePorts and host ports are plaintext until its daemon
    has run. Single datagrams are also plaintext later, for a reason that is not known.
  symptoms: [Plaintext]
  clients: [Node]
  targets: [NodePort, HostPort]
  needs: [RequireEncryption]
  scenario:
    cluster: {nodes: 2, features: [RequireEncryption]}
    setup:
    - AddPod: {name: 2, node: 1, app: Db}
    steps:
    - Reboot: 2
