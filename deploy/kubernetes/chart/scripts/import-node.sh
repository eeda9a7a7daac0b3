#!/bin/sh
# Usage: import-node.sh < node-volume.tar.gz
#        import-node.sh --check    only checks that the volume can take the archive
# The folder appears only when it is complete, and never replaces a double-sign guard.
set -eu
if ! { cd "$HOME" && touch .writable && rm .writable; }; then
    echo "user $(id -u) cannot write to the node's volume; before Kubernetes 1.32, its CSIDriver" \
        "needs fsGroupPolicy: File" >&2
    exit 1
fi
if [ -e node ]; then
    echo "this volume already has a node; delete your copy of the archive" >&2
    exit 1
fi
[ "${1:-}" != --check ] || exit 0
rm -rf import
mkdir -m 700 import
tar -xz -C import
[ -d import/data ] || { echo "the input is not a node's archive; use kubectl exec -i" >&2; exit 1; }
sync -f import
mv -T import node
sync .
