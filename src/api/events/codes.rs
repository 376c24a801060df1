//! The table of event codes, with the level, meaning and remedy of each. Codes are stable across
//! releases and documented in `docs/events.md`.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The severity of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Normal operation.
    Info,
    /// An abnormal condition that may resolve itself.
    Warn,
    /// Pods have no network, or an operator must act.
    Error,
}

impl Level {
    /// Returns the level's name in the log.
    pub fn name(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warn => "warn",
            Self::Error => "error",
        }
    }
}

macro_rules! codes {
    ($($name:ident = $code:literal, $level:ident: $meaning:literal => $remedy:literal;)+) => {
        /// The kind of an event.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Code {
            $(#[doc = $meaning] $name,)+
        }

        impl Code {
            /// All codes.
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            /// Returns the code's name in the log and in JSON.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$name => $code,)+
                }
            }

            /// Returns the severity.
            pub fn level(self) -> Level {
                match self {
                    $(Self::$name => Level::$level,)+
                }
            }

            /// Returns a short description.
            pub fn meaning(self) -> &'static str {
                match self {
                    $(Self::$name => $meaning,)+
                }
            }

            /// Returns the recommended action, or an empty string if none is needed.
            pub fn remedy(self) -> &'static str {
                match self {
                    $(Self::$name => $remedy,)+
                }
            }
        }
    };
}

codes! {
    DaemonStarted = "daemon-started", Info:
        "`weftd` has started." => "";
    DaemonStopping = "daemon-stopping", Info:
        "`weftd` is stopping; pods keep their interfaces and addresses." => "";
    DaemonHandsOver = "daemon-hands-over", Info:
        "Another `weftd` takes over, and this one stands by." => "";
    UnderlayChosen = "underlay-chosen", Info:
        "The underlay address was selected." => "";
    UnderlayChanged = "underlay-changed", Warn:
        "The underlay address or MTU changed. The change is advertised to other nodes, and pods \
         get the new MTU." => "";
    ConfigRead = "config-read", Info:
        "The configuration file was reloaded (SIGHUP). The message says what was applied." => "";
    ConfigRefused = "config-refused", Error:
        "The configuration file has errors and was not reloaded. The previous configuration \
         stays active." =>
        "Run `weftd --check` to list the errors.";

    NodeUp = "node-up", Info:
        "A node joined or rejoined the cluster." => "";
    NodeUnreachable = "node-unreachable", Warn:
        "A node stopped answering gossip. Its pods stay reachable only while its fast path answers." =>
        "Check that the machine and its `weftd` are running, and that UDP 7946 is open between \
         the nodes.";
    NodeLeft = "node-left", Info:
        "A node left the cluster gracefully." => "";
    Synced = "synced", Info:
        "The gossip state was synchronized with another node." => "";
    SeedUnreachable = "seed-unreachable", Warn:
        "A seed, or a peer from before the restart, does not answer. Weft retries." =>
        "If a seed is gone permanently, remove it from `seeds`.";
    AddressTranslated = "address-translated", Error:
        "A node's gossip arrives from a different address than it advertises: there is NAT \
         between the nodes, or it selected the wrong interface." =>
        "On that node, set `address` under [advertise] if it is behind NAT, and otherwise under \
         [underlay].";
    Stranger = "stranger", Warn:
        "A sender's gossip is plaintext or cannot be authenticated with this node's keys." =>
        "If it is a node of this cluster, give it the keys that `weft key list` shows on the \
         other nodes.";
    ClusterJoined = "cluster-joined", Warn:
        "This node's cluster merged into a separately bootstrapped cluster with the same \
         network name and a common key." =>
        "If the merge is intended, check `weft leases` for overlapping subnets. Otherwise give \
         one cluster another `network` or other keys (`weft key`).";
    Slept = "slept", Warn:
        "This process or its machine was stalled." =>
        "If this happens often, give the machine more CPU.";
    MemoryRecovered = "memory-recovered", Warn:
        "The cluster has a newer record of this node than its own state directory." =>
        "Check whether the disk was restored from an older snapshot.";

    PathUp = "path-up", Info:
        "The data path to a node came up or recovered." => "";
    PathDown = "path-down", Error:
        "The data path to a node is down, and gossip has not lost the node." =>
        "If the node is running, check that UDP 4789 is open between the nodes in both directions.";
    PathNarrow = "path-narrow", Warn:
        "The path MTU to a node is below the interface MTU at both ends. Pod traffic is limited \
         to it." =>
        "Find the link with the smaller MTU, or set `mtu` under [underlay].";
    PathWide = "path-wide", Info:
        "The path MTU to a node is back at the interface MTU." => "";

    LeaseClaimed = "lease-claimed", Info:
        "This node announced a claim to a subnet." => "";
    LeaseHeld = "lease-held", Info:
        "This node now holds a subnet." => "";
    LeaseTakenUp = "lease-taken-up", Info:
        "The lease was applied: new pods get addresses from these subnets." => "";
    LeaseLost = "lease-lost", Error:
        "Another node has a better claim to a subnet that was in use here." =>
        "See `weft leases` for the new holder and the affected pods.";
    LeaseYielded = "lease-yielded", Info:
        "Another node has a better claim to a subnet that was not yet in use here. This node \
         claims another one." => "";
    LeaseUnproven = "lease-unproven", Info:
        "A saved lease is not used until another node confirms that it is free. A node with a \
         weaker claim releases it first." => "";
    LeaseReleased = "lease-released", Warn:
        "This node released a subnet." =>
        "See the message for the reason.";
    LeaseBlocked = "lease-blocked", Error:
        "This node's fixed subnet is also fixed for another live node." =>
        "Change `fixed` under [lease] on one of the two.";
    LeaseExhausted = "lease-exhausted", Error:
        "No subnet is free for this node; it keeps trying." =>
        "Add a range under [lease], or remove nodes that will not return (`weft nodes`).";

    ConflictIdentity = "conflict-identity", Error:
        "Two nodes have the same ID, usually because a disk was cloned." =>
        "On the suspended node, stop `weftd`, remove the file `node-id`, and restart it.";
    ConflictAddress = "conflict-address", Error:
        "Two nodes have the same underlay address." =>
        "Set `address` under [underlay] on one of them.";
    ConflictLease = "conflict-lease", Error:
        "Two nodes hold the same or overlapping subnets. One of them is about to release its \
         subnet." => "";
    ConflictException = "conflict-exception", Error:
        "A pod's address is used by another node that holds the subnet: the pod is cut off." =>
        "Delete the pod named in the message so that it is recreated with another address.";
    ExceptionsLeftOut = "exceptions-left-out", Error:
        "More pod addresses lie outside the node's subnet than one gossip record can advertise. \
         Some pods are cut off." =>
        "Restart pods that have addresses of a lost lease.";
    ConflictResolved = "conflict-resolved", Info:
        "A conflict was resolved." => "";

    PodAttached = "pod-attached", Info:
        "A pod was given its interface and addresses." => "";
    PodDetached = "pod-detached", Info:
        "A pod's interface was removed and its addresses were released." => "";
    PodGone = "pod-gone", Info:
        "A pod's namespace disappeared without a DEL. Its addresses were released." => "";
    PodInterfaceLost = "pod-interface-lost", Warn:
        "A pod's interface vanished. It is recreated if the container still exists." => "";
    CniFailed = "cni-failed", Warn:
        "A CNI request failed, and the error was returned to the container runtime." =>
        "See the message for the fix.";
    PolicyDenied = "policy-denied", Info:
        "A network policy denied traffic from or to a pod." =>
        "To allow it, change the policies named in the message. See `weft policies` for \
         counters and `weft explain` for the deciding rule.";
    PolicyAudited = "policy-audited", Info:
        "A network policy would have denied traffic from or to a pod, but audit mode allowed it." => "";
    PolicyDenialsUntold = "policy-denials-untold", Info:
        "More packets were denied than are logged individually. The counters include all of them." => "";
    TunnelRefused = "tunnel-refused", Warn:
        "Tunnel packets from a sender were rejected." =>
        "See `weft counters` for the sender. Only cluster nodes should send to the tunnel port.";

    ProblemUnderlay = "problem-underlay", Warn:
        "The underlay address is unknown or has disappeared." =>
        "Restore it, or set `address` under [underlay].";
    ProblemTunnel = "problem-tunnel", Error:
        "The tunnel is not open, so pods on other nodes are unreachable." =>
        "See the message for the cause.";
    ProblemGossip = "problem-gossip", Error:
        "Gossip is not working." =>
        "See the message for the cause.";
    ProblemStorage = "problem-storage", Error:
        "Persistent state cannot be written." =>
        "Free disk space, or make the directory writable.";
    ProblemLease = "problem-lease", Error:
        "The node has no lease, so new pods get no addresses." =>
        "See the message and `weft leases`.";
    ProblemAddresses = "problem-addresses", Warn:
        "Few or no pod addresses are free on this node." =>
        "Give the node a larger subnet (`prefix_len_v4` under [lease]), or run fewer pods on \
         it. See `weft ipam` for the allocations.";
    ProblemHost = "problem-host", Error:
        "`weft0` or other host networking cannot be configured, so the host may not reach pods." =>
        "See the message for the cause.";
    ProblemMasquerade = "problem-masquerade", Warn:
        "Pods cannot reach external networks." =>
        "Install `nft`, or see the message for the cause.";
    ProblemSysctl = "problem-sysctl", Warn:
        "A kernel setting could not be applied." =>
        "Set it manually, or give `weftd` the required privilege.";
    ProblemPod = "problem-pod", Error:
        "A pod has no network or an outdated configuration." =>
        "Weft retries. See the message for the cause.";
    ProblemCutOff = "problem-cut-off", Error:
        "A local pod is cut off because a pod on another node uses its address." =>
        "Delete the pod so that it is recreated with another address.";
    ProblemTables = "problem-tables", Error:
        "More nodes are known than the switch's tables hold." => "Use several clusters.";
    ProblemObjects = "problem-objects", Warn:
        "Cluster objects were rejected or cannot be read. This code also covers problems with \
         load balancers, routes, health checks, containers, flannel, static peers and encryption." =>
        "See the message for the cause, and `weft objects` for rejected objects.";
    ProblemKubernetes = "problem-kubernetes", Warn:
        "The API server is unreachable or rejects requests, so the cluster objects may be stale." =>
        "See the message for the error and `weft status` for its duration. The last known \
         objects stay active.";
    ProblemDns = "problem-dns", Error:
        "Cluster DNS is unavailable." =>
        "See the message for the cause.";
    ProblemKeys = "problem-keys", Error:
        "The key file is unusable, or other nodes use keys that this node lacks." =>
        "See `weft key list`.";
    ProblemOther = "problem-other", Warn:
        "The node has another problem." =>
        "See the message for the cause and the fix.";
    ProblemSolved = "problem-solved", Info:
        "A problem was resolved." => "";

    EventsLost = "events-lost", Warn:
        "`weft watch` read too slowly and missed events. The log has all of them." => "";
    HostRepaired = "host-repaired", Warn:
        "Another program changed a device, route, sysctl or firewall rule that Weft needs, and Weft restored it." =>
        "If this repeats, exclude Weft's devices and tables from the program that changes them.";
    ObjectConflict = "object-conflict", Warn:
        "An object was applied on two nodes concurrently, and this node's version was discarded. Or two Services got the same address during a partition, and the newer one has got another." =>
        "Compare it with `weft diff`, and apply the intended version again.";
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn codes_are_unique_and_errors_have_a_remedy() {
        let names: BTreeSet<_> = Code::ALL.iter().map(|code| code.as_str()).collect();
        assert_eq!(names.len(), Code::ALL.len());
        for code in Code::ALL {
            assert!(code.meaning().ends_with('.'), "{code}");
            assert!(code.remedy().is_empty() || code.remedy().ends_with('.'), "{code}");
            let passes = [Code::ConflictLease];
            let needs_remedy = code.level() == Level::Error && !passes.contains(code);
            assert!(!needs_remedy || !code.remedy().is_empty(), "{code}");
            let is_plain = |c: char| c.is_ascii_lowercase() || c == '-';
            assert!(code.as_str().chars().all(is_plain), "{code}");
        }
    }
}
