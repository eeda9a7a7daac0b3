"""Tests that durable writes also sync the directory entry, so that the file survives an immediate
power failure (etcd 6368).
"""

from collections.abc import Callable
from pathlib import Path

import pytest

from tallystick.network.transport.tls import create_tls_identity
from tallystick.node.maintenance.data_folder import DataFolder, write_file
from tallystick.node.runtime.checkpoint_key import write_checkpoint_key
from tallystick.node.runtime.crash_report import write_diagnosis
from tallystick.node.runtime.vote_signer import write_vote_key
from tallystick.node.storage.guard_file import GuardFile
from tallystick.node.storage.key_encryption_key import InMemoryKey
from tallystick.node.storage.key_sources import create_key_file
from tallystick.node.storage.keyring import KEYRING_FILES, Keyring
from tallystick.wallet.keys.keystore import write_private_file
from tallystick.wallet.payment_files.journal import Journal
from tests.unit.node.storage.power import DirectoryModel

KEY = InMemoryKey(bytes(range(32)), "test")


def write_ready_marker(folder: Path) -> None:
    with DataFolder(folder) as data_folder:
        data_folder.write("ready", "old-1")


DURABLE_WRITERS: dict[str, Callable[[Path], object]] = {
    "guard": lambda folder: GuardFile.create(folder / "guard"),
    KEYRING_FILES[0]: lambda folder: Keyring.create(folder, KEY),
    KEYRING_FILES[1]: lambda folder: Keyring.create(folder, KEY),
    "storage.key": lambda folder: create_key_file(folder / "storage.key"),
    "vote.key": lambda folder: write_vote_key(folder / "vote.key"),
    "checkpoint.key": lambda folder: write_checkpoint_key(folder / "checkpoint.key"),
    "tls.key": lambda folder: create_tls_identity("node", folder / "tls.key", folder / "tls.crt"),
    "halt-7.json": lambda folder: write_diagnosis(folder, 7, "halted", None, None, ()),
    "segment": lambda folder: write_file(folder / "segment", b"blocks that are pruned next"),
    "ready": write_ready_marker,
    "keystore.json": lambda folder: write_private_file(folder / "keystore.json", b"{}"),
    "payments.journal": lambda folder: Journal(folder / "payments.journal").record_signed(()),
}
"""Maps each file name to the function that writes it durably."""


@pytest.mark.parametrize("name", DURABLE_WRITERS)
def test_durably_written_file_survives_power_failure(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = tmp_path / "folder"
    folder.mkdir()
    names = DirectoryModel(folder, monkeypatch)
    DURABLE_WRITERS[name](folder)
    content = (folder / name).read_bytes()
    names.simulate_power_failure()
    assert (folder / name).exists(), "its name was not on the disk"
    assert (folder / name).read_bytes() == content
