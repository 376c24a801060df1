apiVersion: kubeadm.k8s.io/v1beta4
kind: JoinConfiguration
discovery:
  # The test network is private.
  bootstrapToken: {apiServerEndpoint: "192.168.78.1:6443", token: weft00.0000000000000000, unsafeSkipCAVerification: true}
nodeRegistration:
  ignorePreflightErrors: [all]
  kubeletExtraArgs: [{name: node-ip, value: "192.168.78.NUMBER,fd00:78::NUMBER"}]
