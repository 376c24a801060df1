# helm install weft conf/kubernetes --namespace kube-system
apiVersion: v2
name: weft
description: Pod network, Services, cluster DNS and NetworkPolicy in one daemon per node
type: application
version: 0.1.4
appVersion: 0.1.4
