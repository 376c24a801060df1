# Weft for Kubernetes: one daemon per node replaces flannel, kube-proxy and CoreDNS.
# See docs/kubernetes.md for the prerequisites. Most clusters only need to edit the ConfigMap.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: weft
  namespace: kube-system
  labels: {app.kubernetes.io/name: weft}
---
# The gossip encryption key is derived from this account's token. The account has no permissions.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: weft-token
  namespace: kube-system
  labels: {app.kubernetes.io/name: weft}
automountServiceAccountToken: false
---
apiVersion: v1
kind: Secret
metadata:
  name: weft-token
  namespace: kube-system
  labels: {app.kubernetes.io/name: weft}
  annotations: {kubernetes.io/service-account.name: weft-token}
type: kubernetes.io/service-account-token
---
# The permissions that a node needs. A test compares them with the requests that the daemon makes.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: weft
  labels: {app.kubernetes.io/name: weft}
rules:
  - apiGroups: [""]
    resources: [nodes, namespaces, services, pods]
    verbs: [list, watch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, watch]
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies, servicecidrs]
    verbs: [list, watch]
  # Used only if these CRDs are installed.
  - apiGroups: [policy.networking.k8s.io]
    resources: [clusternetworkpolicies, adminnetworkpolicies, baselineadminnetworkpolicies]
    verbs: [list, watch]
  - apiGroups: [weft.io]
    resources: [egressaddresses]
    verbs: [list, watch]
  # For the node's network condition, which admission.yaml limits to the token's own Node, and for
  # LoadBalancer IPs. Without a pool, services/status can be removed.
  - apiGroups: [""]
    resources: [nodes/status, services/status]
    verbs: [patch]
  # For reporting rejected objects and address conflicts.
  - apiGroups: [events.k8s.io]
    resources: [events]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: weft
  labels: {app.kubernetes.io/name: weft}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: weft}
subjects:
  - {kind: ServiceAccount, name: weft, namespace: kube-system}
---
# Leader election: one node writes the status that all nodes compute identically.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: weft
  namespace: kube-system
  labels: {app.kubernetes.io/name: weft}
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [weft]
    verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: weft
  namespace: kube-system
  labels: {app.kubernetes.io/name: weft}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: weft}
subjects:
  - {kind: ServiceAccount, name: weft, namespace: kube-system}
---
# Reserves the cluster DNS address. It has no endpoints: the daemon on each node answers queries.
apiVersion: v1
kind: Service
metadata:
  name: kube-dns
  namespace: kube-system
  labels: {k8s-app: kube-dns, app.kubernetes.io/name: weft}
spec:
  clusterIP: 10.96.0.10
  ports:
    - {name: dns, port: 53, protocol: UDP}
    - {name: dns-tcp, port: 53, protocol: TCP}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: weft
  namespace: kube-system
  labels: {app.kubernetes.io/name: weft}
data:
  # See docs/configuration.md for all fields.
  weft.toml: |
    network = "kubernetes"
    # Nodes discover each other through Node objects.
    seeds = []

    [overlay]
    # Mount point of the Secrets weft-token and weft-keys.
    key_file = "/etc/weft-keys"

    [lease]
    # Must match the controller manager's --cluster-cidr.
    ranges = ["10.244.0.0/16"]

    [objects]
    source = "kubernetes"
    # Without kube-proxy, the API server's ClusterIP is unreachable until the daemon has synced.
    # On kubeadm clusters, Weft uses the kubelet's API server. Otherwise list it here, for example
    # ["https://192.168.10.11:6443"].
    api_servers = []
    kubelet_kubeconfig = "/etc/kubernetes/kubelet.conf"

    [services]
    # Must match the API server's --service-cluster-ip-range. Ignored from Kubernetes 1.33 on,
    # where ServiceCIDR objects provide the ranges.
    ranges = ["10.96.0.0/12"]

    [dns]
    # Must match the kubelet's clusterDNS. The ClusterIP of the kube-dns Service takes precedence.
    addresses = ["10.96.0.10"]
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: weft
  namespace: kube-system
  labels: {app.kubernetes.io/name: weft}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: weft}
  updateStrategy:
    type: RollingUpdate
    # The new daemon starts alongside the old one and takes over, which interrupts pod traffic for a
    # fraction of a second. If it fails, the old daemon keeps running and the rollout stops.
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  # Long enough for a hung daemon to exit and its pod to become unready (unless it is fully frozen).
  # Nodes are updated one by one; in a large cluster, raise maxSurge.
  minReadySeconds: 45
  template:
    metadata:
      labels: {app.kubernetes.io/name: weft}
    spec:
      serviceAccountName: weft
      priorityClassName: system-node-critical
      hostNetwork: true
      # Some runtimes name a pod's network namespace by a process, or by a path outside /run/netns.
      hostPID: true
      # The daemon forwards external names to the node's own resolvers.
      dnsPolicy: Default
      nodeSelector: {kubernetes.io/os: linux}
      # Tolerate every taint: other pods on the node depend on this one.
      tolerations:
        - operator: Exists
      terminationGracePeriodSeconds: 15
      # No init containers: they would delay every daemon start by seconds.
      containers:
        - name: weftd
          image: localhost/weft:0.1.4
          imagePullPolicy: Never
          command: [/usr/local/bin/weftd]
          args:
            - --config=/etc/weft/weft.toml
            - --node-name=$(NODE_NAME)
            - --take-over
            - --health-file=/run/weft-pod/health
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
          # No ports are declared, because the surge pod would conflict and not be scheduled. The
          # probes avoid HTTP, because during an update one daemon would answer for both pods.
          readinessProbe:
            exec: {command: [grep, -qx, -e, ready, -e, standby, /run/weft-pod/health]}
            periodSeconds: 5
            timeoutSeconds: 5
          # A hung daemon exits by itself unless the whole process is frozen, which leaves this file
          # stale. A hung disk also blocks the probe but not pod traffic, so the probe allows five
          # minutes, the time after which Kubernetes gives up on a node.
          livenessProbe:
            exec: {command: [/bin/sh, -c, 'find /run/weft-pod/alive -mmin -1 | grep -q .']}
            periodSeconds: 30
            timeoutSeconds: 15
            failureThreshold: 10
          resources:
            # All pod traffic on the node passes through this container. Under contention the kernel
            # shares CPU by request; worker priority applies only within this pod. The memory covers
            # 30,000 pods and 10,000 Services plus 25%. There are no limits: CPU throttling would
            # stall all pod traffic.
            requests: {cpu: 500m, memory: 256Mi}
          securityContext:
            # Required to open /dev/net/tun for pod interfaces and to enable forwarding in
            # /proc/sys.
            privileged: true
          volumeMounts:
            - {name: config, mountPath: /etc/weft, readOnly: true}
            - {name: keys, mountPath: /etc/weft-keys, readOnly: true}
            - {name: state, mountPath: /var/lib/weft}
            - {name: run, mountPath: /run/weft}
            - {name: pod, mountPath: /run/weft-pod}
            - {name: tun, mountPath: /dev/net/tun}
            - {name: kubelet, mountPath: /etc/kubernetes/kubelet.conf, readOnly: true}
            # Propagation exposes pod namespaces that are created after the daemon starts.
            - {name: netns, mountPath: /run/netns, mountPropagation: HostToContainer}
        # Installs the CNI plugin and conflist once the daemon is ready. Until then the node stays
        # NotReady and no pods are scheduled on it.
        - name: cni
          image: localhost/weft:0.1.4
          imagePullPolicy: Never
          command:
            - /bin/sh
            - -c
            - |
              # An update ends this container at once, and without an error.
              trap 'exit 0' TERM INT
              set -e
              # Copy, then rename atomically: the runtime may read the file at any time.
              put() { cp "$1" "$2/.weft.new"; mv "$2/.weft.new" "$2/${1##*/}"; }
              cd /run/weft-pod
              while :; do
                # Reinstall when the daemon becomes active again: a failed upgrade may have left its
                # files.
                if grep -sqx ready health && ! [ installed -nt health ]; then
                  put /usr/local/bin/weft-cni /host/bin
                  put /usr/local/share/weft/10-weft.conflist /host/net.d
                  touch installed
                fi
                sleep 1 & wait $!
              done
          # The pod is ready only after the conflist is installed.
          readinessProbe:
            exec: {command: [test, -e, /run/weft-pod/installed]}
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {requests: {cpu: 10m, memory: 16Mi}}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL], add: [DAC_OVERRIDE]}
            # Required to write host files when SELinux is enforcing.
            seLinuxOptions: {type: spc_t}
          volumeMounts:
            - {name: pod, mountPath: /run/weft-pod}
            - {name: cni-bin, mountPath: /host/bin}
            - {name: cni-conf, mountPath: /host/net.d}
      volumes:
        - name: config
          configMap: {name: weft}
        - name: keys
          projected:
            # 0400 in decimal, because not every YAML parser reads octal.
            defaultMode: 256
            sources:
              # Without either Secret's key, the daemon exits with an error.
              - secret: {name: weft-token, items: [{key: token, path: token}], optional: true}
              # Optional operator-provided keys: docs/kubernetes.md#rotate-the-key
              - secret: {name: weft-keys, items: [{key: keys, path: keys}], optional: true}
        - name: state
          hostPath: {path: /var/lib/weft, type: DirectoryOrCreate}
        - name: run
          hostPath: {path: /run/weft, type: DirectoryOrCreate}
        # Status files shared between the containers of this pod.
        - name: pod
          emptyDir: {medium: Memory}
        - name: cni-bin
          hostPath: {path: /opt/cni/bin, type: DirectoryOrCreate}
        - name: cni-conf
          hostPath: {path: /etc/cni/net.d, type: DirectoryOrCreate}
        - name: tun
          hostPath: {path: /dev/net/tun, type: CharDevice}
        # No type is set, so the daemon also starts on nodes without this file.
        - name: kubelet
          hostPath: {path: /etc/kubernetes/kubelet.conf}
        - name: netns
          hostPath: {path: /run/netns, type: DirectoryOrCreate}
