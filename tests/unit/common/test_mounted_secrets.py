"""Key files that a container platform has mounted are accepted, and other shared files are not."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tallystick.node.runtime.vote_signer import write_vote_key
from tallystick.node.storage.key_sources import create_key_file
from tallystick.services.iso.interbank.gateway_keys import add_key_pair
from tests.e2e.deployment.container_engine import project_secrets

READ_KEYS = """
import os, sys
from pathlib import Path
from tallystick.common.errors import OperationalError
from tallystick.node.runtime import vote_signer
from tallystick.node.storage import key_sources
from tallystick.services.iso.interbank import gateway_keys

readers = {
    "vote": vote_signer.read_private_file,
    "storage": key_sources._read_key_file,
    "gateway": gateway_keys._read_key_file,
}
for folder in sorted(Path(sys.argv[1]).iterdir()):
    for name, read in readers.items():
        try:
            read(folder / name)
        except OperationalError as error:
            if folder.name == "public":
                assert ("chmod" in str(error)) == os.access(folder, os.W_OK), error
            continue
        print(folder.name, name)
"""


def list_accepted_keys(folder: Path, options: str) -> list[str]:
    """Return the keys that can be read while `folder` is mounted with `options`."""
    script = f'mount --bind -o {options} "$0" "$0" && exec "$@" "$0"'
    command = ["unshare", "--mount", "sh", "-c", script, folder, sys.executable, "-c", READ_KEYS]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()


def test_shared_key_files_are_accepted_only_as_mounted_secrets(tmp_path: Path) -> None:
    if os.geteuid() != 0 or subprocess.run(["unshare", "--mount", "true"], check=False).returncode:
        pytest.skip("only root can mount a folder")
    keys, mounts = tmp_path / "keys", tmp_path / "mounts"
    keys.mkdir()
    write_vote_key(keys / "vote")
    create_key_file(keys / "storage")
    add_key_pair(keys / "gateway", 0)
    for name, mode in (("kubernetes", 0o644), ("kubernetes-writable", 0o666)):
        project_secrets(keys, mounts / name, "1", mode, 0)
    for name, mode, owner in (("group", 0o440, 0), ("public", 0o444, 0), ("foreign", 0o440, 7)):
        (mounts / name).mkdir()
        for key in keys.iterdir():
            copy = mounts / name / key.name
            copy.write_bytes(key.read_bytes())
            copy.chmod(mode)
            os.chown(copy, owner, 0)

    assert list_accepted_keys(mounts, "ro") == [
        f"{folder} {key}"
        for folder in ("group", "kubernetes")
        for key in ("vote", "storage", "gateway")
    ]
    assert list_accepted_keys(mounts, "rw") == []
