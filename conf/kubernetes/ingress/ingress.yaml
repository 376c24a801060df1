apiVersion: v1
kind: Namespace
metadata: {name: weft-ingress}
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: weft}
spec: {controller: weft.io/ingress}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: weft-ingress, namespace: weft-ingress}
---
# To limit the Secrets that the proxy can read, bind this role in single namespaces and pass
# --namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: weft-ingress}
rules:
  - {apiGroups: [""], resources: [services, secrets, configmaps], verbs: [list, watch]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
  - {apiGroups: [networking.k8s.io], resources: [ingresses], verbs: [list, watch]}
  - {apiGroups: [networking.k8s.io], resources: [ingresses/status], verbs: [patch]}
  - {apiGroups: [events.k8s.io], resources: [events], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: weft-ingress}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: weft-ingress}
subjects: [{kind: ServiceAccount, name: weft-ingress, namespace: weft-ingress}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: weft-ingress-cluster}
rules:
  - {apiGroups: [networking.k8s.io], resources: [ingressclasses], verbs: [list, watch]}
  - {apiGroups: [""], resources: [nodes], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: weft-ingress-cluster}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: weft-ingress-cluster}
subjects: [{kind: ServiceAccount, name: weft-ingress, namespace: weft-ingress}]
---
# With --nginx, the proxy keeps a copy of ingress-nginx's ConfigMap.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: weft-ingress-settings, namespace: weft-ingress}
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [weft-nginx-settings], verbs: [create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: weft-ingress-settings, namespace: weft-ingress}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: weft-ingress-settings}
subjects: [{kind: ServiceAccount, name: weft-ingress, namespace: weft-ingress}]
---
apiVersion: v1
kind: Service
metadata: {name: weft-ingress, namespace: weft-ingress}
spec:
  # The Local policy preserves the client's address.
  type: LoadBalancer
  externalTrafficPolicy: Local
  ipFamilyPolicy: PreferDualStack
  selector: {app.kubernetes.io/name: weft-ingress}
  ports:
    - {name: http, port: 80, targetPort: http}
    - {name: https, port: 443, targetPort: https}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: weft-ingress, namespace: weft-ingress}
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: weft-ingress}
  template:
    metadata:
      labels: {app.kubernetes.io/name: weft-ingress}
    spec:
      serviceAccountName: weft-ingress
      nodeSelector: {kubernetes.io/os: linux}
      # Longer than the shutdown delay and the drain timeout together.
      terminationGracePeriodSeconds: 75
      # On a new cluster, both replicas would otherwise go to the first node whose network is ready.
      tolerations:
        - {key: node.kubernetes.io/not-ready, effect: NoSchedule}
      # Load balancers do not reach a replica on such a node. kubeadm labels the control plane so.
      affinity:
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              preference:
                matchExpressions:
                  - {key: node.kubernetes.io/exclude-from-external-load-balancers, operator: DoesNotExist}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          # During an update, the old pods do not count.
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels: {app.kubernetes.io/name: weft-ingress}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: proxy
          image: localhost/weft:0.1.4
          imagePullPolicy: Never
          command: [/usr/local/bin/weft, ingress, serve, --kubernetes]
          args:
            - --http=[::]:8080
            - --https=[::]:8443
            - --metrics=[::]:10254
            - --publish-service=weft-ingress/weft-ingress
            - --shutdown-delay=10
          ports:
            - {name: http, containerPort: 8080}
            - {name: https, containerPort: 8443}
            - {name: metrics, containerPort: 10254}
          readinessProbe: {httpGet: {path: /readyz, port: metrics}, periodSeconds: 2, timeoutSeconds: 5}
          livenessProbe: {httpGet: {path: /healthz, port: metrics}, timeoutSeconds: 5, failureThreshold: 6}
          resources:
            requests: {cpu: 100m, memory: 64Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: run, mountPath: /run/weft-ingress}
            - {name: bodies, mountPath: /tmp}
      volumes:
        - {name: run, emptyDir: {}}
        # Buffered request bodies, which use up to 1 GB.
        - {name: bodies, emptyDir: {}}
