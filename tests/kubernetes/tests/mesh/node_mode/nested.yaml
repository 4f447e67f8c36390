apiVersion: v1
kind: Pod
metadata: {name: nested, namespace: nested}
spec:
  nodeName: "@NODE@"
  terminationGracePeriodSeconds: 1
  volumes: [{name: visited, hostPath: {path: /run/netns/visited}}]
  containers:
    - name: nested
      image: nicolaka/netshoot:v0.15
      securityContext: {capabilities: {add: [SYS_ADMIN, NET_ADMIN]}}
      volumeMounts: [{name: visited, mountPath: /run/netns/visited}]
      command: [sh, -ec, "ip netns add own; ip netns exec own sleep infinity & ip netns exec visited sleep infinity"]
