# Leaves a node as after a power failure: no process but the first one, and nothing that was in memory. Images stay.
set -euo pipefail
kill -KILL -- -1
in_memory='^(/var/lib/kubelet/pods|/run/containerd|/run/netns)/'
awk -v in_memory="$in_memory" '$2 ~ in_memory { print $2 }' /proc/self/mounts | sort --reverse | xargs --no-run-if-empty umount --lazy
rm -rf /run/containerd /run/netns /run/tombolo-node
