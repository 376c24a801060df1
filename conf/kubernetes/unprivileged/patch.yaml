apiVersion: apps/v1
kind: DaemonSet
metadata: {name: weft, namespace: kube-system}
spec:
  template:
    spec:
      containers:
        - name: weftd
          # Runtimes mount /proc/sys read-only and do not accept a volume there.
          command:
            - /bin/sh
            - -ec
            - >-
              mount -o bind /proc/sys/net /proc/sys/net;
              mount -o remount,bind,rw /proc/sys/net;
              exec /usr/local/bin/weftd "$@"
            - weftd
          securityContext:
            privileged: false
            capabilities:
              drop: [ALL]
              add: [DAC_OVERRIDE, NET_ADMIN, NET_BIND_SERVICE, NET_RAW, SYS_ADMIN, SYS_NICE, SYS_PTRACE]
            seccompProfile: {type: RuntimeDefault}
            # The default profiles forbid mount(2) and access to host files.
            appArmorProfile: {type: Unconfined}
            seLinuxOptions: {type: spc_t}
