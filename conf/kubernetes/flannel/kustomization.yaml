# Runs Weft beside flannel during a migration; see docs/migrate-from-flannel.md.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: {kind: DaemonSet, name: weft}
    patch: |
      - {op: add, path: /spec/template/spec/nodeSelector/pod-network, value: weft}
      - {op: add, path: /spec/template/spec/containers/0/args/-, value: --flannel=/etc/weft-flannel/net-conf.json}
      - {op: add, path: /spec/template/spec/containers/0/volumeMounts/-, value: {name: net-conf, mountPath: /etc/weft-flannel}}
      - {op: add, path: /spec/template/spec/containers/0/volumeMounts/-, value: {name: subnet-env, mountPath: /run/flannel}}
      - {op: add, path: /spec/template/spec/volumes/-, value: {name: net-conf, configMap: {name: weft-flannel}}}
      - {op: add, path: /spec/template/spec/volumes/-, value: {name: subnet-env, hostPath: {path: /run/flannel, type: DirectoryOrCreate}}}
  # Pods on flannel nodes still need CoreDNS, so its Service stays as it is.
  - patch: |
      $patch: delete
      apiVersion: v1
      kind: Service
      metadata: {name: kube-dns, namespace: kube-system}
  # A node may also change flannel's annotations of its own Node.
  - target: {kind: ValidatingAdmissionPolicy, name: weft-own-node}
    patch: |
      - {op: replace, path: /spec/variables/0/expression, value: '"flannel.alpha.coreos.com/"'}
