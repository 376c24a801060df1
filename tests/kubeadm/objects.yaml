# A web server on each node that returns its node name and the client address, and a Service of each
# type.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 5
      containers:
        - name: web
          image: localhost/shell:1
          command:
            - sh
            - -c
            - |
              mkdir -p /www/cgi-bin && cd /www
              printf '#!/bin/sh\necho; echo $(NODE) "$REMOTE_ADDR" | sed "s/::ffff://; s/[][]//g"' >cgi-bin/index.cgi
              chmod +x cgi-bin/index.cgi
              exec httpd -f -p 8080
          env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
          ports: [{name: http, containerPort: 8080, hostPort: 8081}]
          readinessProbe: {httpGet: {port: http}, periodSeconds: 2, timeoutSeconds: 5}
---
apiVersion: v1
kind: Pod
metadata: {name: client, labels: {app: client}}
spec:
  nodeName: n2
  terminationGracePeriodSeconds: 1
  containers: [{name: shell, image: "localhost/shell:1"}]
---
apiVersion: v1
kind: Pod
metadata: {name: on-host}
spec:
  nodeName: n3
  hostNetwork: true
  dnsPolicy: ClusterFirstWithHostNet
  terminationGracePeriodSeconds: 1
  containers: [{name: shell, image: "localhost/shell:1"}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: LoadBalancer
  ipFamilyPolicy: RequireDualStack
  clusterIP: 10.96.0.80
  clusterIPs: [10.96.0.80, "fd00:10:96::80"]
  selector: {app: web}
  ports: [{name: http, port: 80, targetPort: http, nodePort: 30080}]
---
apiVersion: v1
kind: Service
metadata: {name: local}
spec:
  type: LoadBalancer
  internalTrafficPolicy: Local
  externalTrafficPolicy: Local
  healthCheckNodePort: 30082
  selector: {app: web}
  ports: [{port: 80, targetPort: http, nodePort: 30081}]
---
apiVersion: v1
kind: Service
metadata: {name: near}
spec: {trafficDistribution: PreferSameNode, selector: {app: web}, ports: [{port: 80, targetPort: http}]}
---
apiVersion: v1
kind: Service
metadata: {name: sticky}
spec: {sessionAffinity: ClientIP, selector: {app: web}, ports: [{port: 80, targetPort: http}]}
---
apiVersion: v1
kind: Service
metadata: {name: headless}
spec: {clusterIP: None, selector: {app: web}}
---
apiVersion: v1
kind: Service
metadata: {name: alias}
spec: {type: ExternalName, externalName: web.default.svc.cluster.local}
---
apiVersion: v1
kind: Service
metadata: {name: empty}
spec: {selector: {app: none}, ports: [{port: 80}]}
---
# An object that Weft rejects.
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: by-name, labels: {kubernetes.io/service-name: empty}}
addressType: FQDN
endpoints: [{addresses: [www.example.org]}]
