"""A private copy of the system folders, in which a test installs services."""

ISOLATION_SCRIPT = """
set -e
mount -t proc proc /proc
mount -t tmpfs tmpfs /mnt
for place in /etc /var /usr/local/bin /srv; do
    mkdir -p /mnt$place/upper /mnt$place/work
    mount -t overlay overlay -o lowerdir=$place,upperdir=/mnt$place/upper,workdir=/mnt$place/work $place
done
cd "$0"
for name in systemctl journalctl; do install -m 755 tests/services/systemctl.py /usr/local/bin/$name; done
ln -sf "$0/.venv/bin/tallystick" /usr/local/bin/tallystick
exec "$@"
"""
"""Mounts overlays on the directories that the guide writes to. They disappear when the last process
exits.
"""
