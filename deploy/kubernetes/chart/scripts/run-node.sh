#!/bin/sh
# Usage: run-node.sh node|observer
# Kubernetes restarts a container after any exit, but a halted node must wait for an operator. The
# container stays up while it waits, so that `kubectl exec` works.
cd "$HOME" || exit
trap 'exit 0' TERM
[ -d node ] || echo "waiting for node-volume.tar.gz; pass it to /opt/chart/import-node.sh" >&2
[ ! -e halted ] || echo "the node has halted; run \`tallystick why-stalled\`, then delete $HOME/halted" >&2
until [ -d node ] && [ ! -e halted ]; do sleep 1; done
chmod -f go= node/*.key*  # some volume drivers apply fsGroup at every mount

finish() {
    [ "$1" != 70 ] || { touch halted; sync .; }
    exit "$1"
}
tallystick "$1" run --config /etc/tallystick/node/node.toml --join --json &
trap 'kill $!; wait $!; finish $?' TERM
wait $!
finish $?
