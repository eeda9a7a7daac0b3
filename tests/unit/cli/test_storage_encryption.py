"""Tests for `tallystick node rekey` and `seal`, and for a node's messages about a wrong, missing or
new storage key.
"""

import asyncio
import json
import os
import signal
from pathlib import Path

import pytest

from localnet.waiting import wait_until_async
from tallystick.cli.ledger.commands import ledger_app
from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.deploy.local_network.network_init import NetworkPlan, create_network
from tallystick.network.wire.genesis import genesis_from_json
from tallystick.node.composition import compose_node
from tallystick.node.config import load_config
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.storage.control_requests import ControlListener
from tallystick.node.storage.encrypted_store import EncryptedStore
from tallystick.node.storage.key_rotation import KeyRotationService, ignore_rekey_signal
from tallystick.node.storage.key_sources import create_key_file, open_key
from tallystick.node.storage.keyring import has_keyring, read_keyring_header
from tallystick.node.storage.leveldb import LevelStore
from tallystick.node.storage.store_factory import open_store
from tallystick.server.config import ConfigError
from tests.unit.cli.encrypted_node import (
    ROWS,
    RUNNER,
    configure_new_key,
    edit_config,
    fill_store,
    run_node_command,
)


@pytest.fixture
def node_dir(tmp_path: Path) -> Path:
    """Return bank-a's directory in a newly created network."""
    create_network(NetworkPlan(tmp_path / "net", members=1, banks=1), unix_ms())
    return tmp_path / "net" / "nodes" / "bank-a"


def test_new_network_is_encrypted_with_key_outside_data_dir(node_dir: Path) -> None:
    for folder in (node_dir, node_dir.parent.parent / "observers" / "regulator"):
        config = load_config(folder / "node.toml")
        key = folder / "keys" / "storage.key"
        assert config.storage.sources == ("file:keys/storage.key",)
        assert key.stat().st_mode & 0o777 == 0o600
        assert config.data not in key.parents

    async def check_store_is_encrypted() -> None:
        composed = compose_node(load_config(node_dir / "node.toml"))
        assert has_keyring(node_dir / "data")
        for part in composed.components[:1]:
            await part.stop()

    asyncio.run(check_store_is_encrypted())


def test_missing_wrong_and_unset_keys_give_clear_errors(
    node_dir: Path,
) -> None:
    fill_store(node_dir)
    # Encrypted key files would be reported before the data.
    assert run_node_command("decrypt-keys", "--config", str(node_dir / "node.toml"))[0] == 0
    key = node_dir / "keys" / "storage.key"
    key.rename(node_dir / "keys" / "right.key")
    code, output = run_node_command("run", "--config", str(node_dir / "node.toml"))
    assert code == 1
    assert f"key file {key} not found" in output
    create_key_file(key)
    code, output = run_node_command("run", "--config", str(node_dir / "node.toml"))
    assert code == 1
    assert "wrong key: the data in" in output
    edit_config(node_dir, 'key = "file:keys/storage.key"', "")
    code, output = run_node_command("run", "--config", str(node_dir / "node.toml"))
    assert code == 1
    assert "no key is configured" in output


def test_invalid_storage_table_reports_all_errors(node_dir: Path) -> None:
    edit_config(node_dir, 'key = "file:keys/storage.key"', 'key = "keys/storage.key"\nsecret = 1')
    with pytest.raises(ConfigError, match=r"storage\.secret: unknown setting"):
        load_config(node_dir / "node.toml")
    edit_config(node_dir, "\nsecret = 1", '\nnew_key = "0011"')
    with pytest.raises(ConfigError) as raised:
        load_config(node_dir / "node.toml")
    assert [error.split(" is ")[0] for error in raised.value.errors] == [
        "storage.key",
        "storage.new_key",
    ]
    edit_config(node_dir, 'key = "keys/storage.key"\nnew_key = "0011"', 'new_key = "env:NEXT"')
    with pytest.raises(ConfigError, match=r"new_key requires storage\.key to be set"):
        load_config(node_dir / "node.toml")
    edit_config(node_dir, "[storage]", "storage = 1\n[elsewhere]")
    with pytest.raises(ConfigError, match=r"expected a \[storage\] table"):
        load_config(node_dir / "node.toml")


def test_rekey_switches_stopped_node_to_new_key(node_dir: Path) -> None:
    fill_store(node_dir)
    key_id = configure_new_key(node_dir)
    code, output = run_node_command("rekey", "--config", str(node_dir / "node.toml"), "--json")
    assert (code, json.loads(output)) == (
        0,
        {"key": key_id, "rewriting": True, "running": False},
    )
    with pytest.raises(OperationalError, match="wrong key"):
        open_store(node_dir / "data", [open_key("file:keys/storage.key", node_dir)])
    code, output = run_node_command("rekey", "--config", str(node_dir / "node.toml"), "--wait")
    assert code == 0
    assert f"decrypted only with file:keys/next.key (id {key_id})" in output
    assert "rows are encrypted with new data keys" in output
    store = open_store(node_dir / "data", [open_key("file:keys/next.key", node_dir)])
    assert dict(store.scan(b"")) == ROWS
    store.close()


def test_plaintext_folder_is_encrypted_by_suggested_command(node_dir: Path) -> None:
    config = str(node_dir / "node.toml")
    store = LevelStore(node_dir / "data")
    store.write([ROWS])
    store.close()
    code, output = run_node_command("rekey", "--config", config)
    assert (code, "is not encrypted; see `tallystick node encrypt`" in output) == (1, True)
    code, output = run_node_command("run", "--config", config)
    assert code == 1
    assert f"`tallystick node encrypt --config {config}`" in output
    code, output = run_node_command("encrypt", "--config", config)
    assert code == 0, output
    assert "encrypted 700 rows with file:keys/storage.key" in output
    code, output = run_node_command("encrypt", "--config", config)
    assert (code, "already encrypted" in output) == (1, True)
    edit_config(node_dir, 'key = "file:keys/storage.key"', "")
    code, output = run_node_command("encrypt", "--config", config)
    assert (code, "has no storage key; set `key` in [storage]" in output) == (1, True)


async def test_running_node_rekeys_on_signal_and_survives_errors(
    node_dir: Path,
) -> None:
    fill_store(node_dir)
    old = open_key("file:keys/storage.key", node_dir)
    store = open_store(node_dir / "data", [old])
    assert isinstance(store, EncryptedStore)
    configure_new_key(node_dir)
    calls = []

    def load_keys() -> list[object]:
        calls.append(1)
        if len(calls) == 1:
            return []
        if len(calls) == 2:
            raise OperationalError("the token does not answer")
        return [old, open_key("file:keys/next.key", node_dir)]

    service = KeyRotationService(store, load_keys)  # type: ignore[arg-type]
    ignore_rekey_signal()
    os.kill(os.getpid(), signal.SIGUSR1)  # during startup, the signal is ignored
    await service.start()
    for number in (1, 2, 3):
        os.kill(os.getpid(), signal.SIGUSR1)
        await wait_until_async(lambda number=number: len(calls) >= number)
    listener = ControlListener(node_dir / "data", "rekey", service.rotate)
    await listener.start()
    (node_dir / "data/in-use").write_text("unknown")  # the process id is not needed
    command = ("rekey", "--config", str(node_dir / "node.toml"), "--json")
    code, output = await asyncio.to_thread(run_node_command, *command)
    assert code == 0, output
    assert json.loads(output)["running"] is True
    await listener.stop()
    await service.stop()
    os.kill(os.getpid(), signal.SIGUSR1)  # it is also ignored during shutdown
    assert read_keyring_header(node_dir / "data").key == open_key("file:keys/next.key", node_dir).id
    assert dict(store.scan(b"")) == ROWS
    store.close()


def test_restored_ledger_is_encrypted_with_node_key(node_dir: Path, tmp_path: Path) -> None:
    """The node creates a ledger, which is then backed up, moved aside and restored with the CLI
    commands.
    """
    config = load_config(node_dir / "node.toml")
    genesis = genesis_from_json(config.genesis.read_bytes())
    store = open_store(config.data, [open_key("file:keys/storage.key", node_dir)])
    store.write([Ledger(genesis, store).rows.unsaved])
    store.close()
    backup = RUNNER.invoke(
        ledger_app, ["backup", "--config", str(config.source), "--to", str(tmp_path / "backup")]
    )
    assert backup.exit_code == 0, backup.output
    config.data.rename(tmp_path / "away")
    restore = RUNNER.invoke(
        ledger_app, ["restore", str(tmp_path / "backup"), "--config", str(config.source)]
    )
    assert restore.exit_code == 0, restore.output
    assert has_keyring(config.data)
    store = open_store(config.data, [open_key("file:keys/storage.key", node_dir)])
    assert Ledger(genesis, store).height == 0
    store.close()
