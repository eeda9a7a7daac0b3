#!/bin/sh
# Usage: import-node.sh < node-volume.tar.gz
# The folder appears only when it is complete, and never replaces a double-sign guard.
set -eu
cd "$HOME"
if [ -e node ]; then
    echo "this volume already has a node; delete your copy of the archive" >&2
    exit 1
fi
rm -rf import
mkdir -m 700 import
tar -xz -C import
[ -d import/data ] || { echo "the input is not a node's archive; use kubectl exec -i" >&2; exit 1; }
sync -f import
mv -T import node
sync .
