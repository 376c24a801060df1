# Replaces the Weft DaemonSet with one that uninstalls Weft from every node:
# docs/kubernetes.md#remove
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
    rollingUpdate: {maxUnavailable: 100%}
  template:
    metadata:
      labels: {app.kubernetes.io/name: weft}
    spec:
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      hostNetwork: true
      nodeSelector: {kubernetes.io/os: linux}
      tolerations:
        - operator: Exists
      terminationGracePeriodSeconds: 1
      initContainers:
        # Fails while the daemon is still running; the kubelet retries it.
        - name: remove
          image: localhost/weft:0.1.4
          imagePullPolicy: Never
          command:
            - /bin/sh
            - -c
            - |
              set -e
              rm -f /host/net.d/10-weft.conflist
              weftd --uninstall --files --config /etc/weft/weft.toml
              rm -f /host/bin/weft-cni
              # A pod that was stopped during its installation has left these.
              rm -f /host/bin/.weft.new /host/net.d/.weft.new
          # The same privileges as the daemon.
          securityContext: {privileged: true}
          volumeMounts:
            - {name: config, mountPath: /etc/weft, readOnly: true}
            - {name: state, mountPath: /var/lib}
            - {name: run, mountPath: /run, mountPropagation: HostToContainer}
            - {name: tun, mountPath: /dev/net/tun}
            - {name: cni-bin, mountPath: /host/bin}
            - {name: cni-conf, mountPath: /host/net.d}
      containers:
        - name: done
          image: localhost/weft:0.1.4
          imagePullPolicy: Never
          command: [/bin/sleep, infinity]
      volumes:
        - name: config
          configMap: {name: weft}
        # Mount the parent directories, because a mount point cannot be removed. A directory that
        # is a mount point on the host is emptied but remains.
        - name: state
          hostPath: {path: /var/lib}
        - name: run
          hostPath: {path: /run}
        - name: tun
          hostPath: {path: /dev/net/tun, type: CharDevice}
        - name: cni-bin
          hostPath: {path: /opt/cni/bin, type: DirectoryOrCreate}
        - name: cni-conf
          hostPath: {path: /etc/cni/net.d, type: DirectoryOrCreate}
