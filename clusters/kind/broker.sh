# shellcheck shell=bash
# Runs in the broker's container, whose address may change at each start. Members find the broker by its name, and then
# learn the new address.
set -euo pipefail
api=$(getent ahostsv4 "$HOSTNAME" | awk '{ print $1; exit }'):7400

cat > /data/broker.toml << TOML
id = 1
clusterset = "demo"
bootstrap = true
api = "$api"
# This address must never change. A single broker does not use it.
peer = "127.0.0.1:7401"
admin = "127.0.0.1:7402"
data_dir = "."
TOML

announce() {
    until tombolo broker set-address --id 1 --api "$api" --dns-name tombolo-broker --broker "$api" --identity /data/operator; do
        sleep 1
    done
    touch /dev/shm/announced
}

announce &
exec tombolo broker --config /data/broker.toml
