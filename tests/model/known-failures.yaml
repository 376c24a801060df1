# The faults that the model finds in Weft. Each scenario must keep failing until its fault is fixed; then
# move it to regressions.yaml. `src/known.rs` describes the fields.

- name: start-without-gossip-file-loses-affinity
  description: >-
    In a cluster with nodes behind NAT, a daemon that has lost `gossip.json` can give a client another endpoint than the
    remote one that its session affinity names.
  symptoms: [LostAffinity]
  needs: [Nat, Gossip]
  during: [LoseFile]
  scenario:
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
