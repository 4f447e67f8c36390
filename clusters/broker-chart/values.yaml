# The options of the brokers. `tombolo install broker --values` reads the same keys, except `settings` and `drills`.
#
# An omitted option keeps the value of the last run. An empty one ("", [] or {}) is removed, and so is an entry of a mapping whose
# value is "". So a lost line cannot make an internal load balancer public. That is why the defaults below are comments.

# Name of the clusterset. Required; it cannot change.
clusterset: ""
# The image that `make dist` builds, with its registry. Required.
image: ""
# Add it after the first run, whose log names it. The chart then refuses to begin a new clusterset on a rebuilt hub.
trustDomain: ""

# The file of `tombolo apply`, without `clusterset`.
settings: {}

# Each entry is a CronJob that runs `tombolo drill run --scheduled` with its `args`. An omitted entry is deleted.
drills: {}
#  checkout:
#    schedule: "0 10 * * 1-4"
#    timeZone: Europe/Berlin
#    suspend: false
#    args: [--kind=service-down, --service=shop/checkout, --http-get=/]

# 1, 3 or 5. To shrink the group, run `tombolo broker remove` first.
# brokers: 3
# Who may connect, CIDRs; empty: everyone (mutual TLS decides). Include the pods of this cluster, because the Job dials the brokers too.
# sourceRanges: []
# Of the load balancers. The class cannot change.
# annotations: {}
# loadBalancerClass: ""
# Of the disks. Neither can change.
# storage: 10Gi
# storageClass: ""
# lan, or wan for slower disks and longer round trips.
# profile: lan

# These also apply to the pods of the Job and of drills, which keep no omitted option.
# pullSecrets: []
# pullPolicy: IfNotPresent
# resources: { cpu: 100m, memory: 128Mi, cpuLimit: "", memoryLimit: "" }
# nodeSelector: { kubernetes.io/os: linux }
# tolerations: []
# podLabels: {}
# podAnnotations: {}

# The class tombolo-broker is a part of the installation; another one must exist. Empty: no class.
# priorityClassName: tombolo-broker
# Whether each broker waits for a node of its own.
# requireSpread: false
