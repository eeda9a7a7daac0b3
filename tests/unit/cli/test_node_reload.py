"""Tests that commands reach a running node through its data folder."""

import asyncio

import pytest

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.deploy.local_network.network_init import NetworkPlan, create_network
from tallystick.node.storage.control_requests import ControlListener, send_control_request
from tallystick.node.storage.folder_lock import FolderLock
from tests.unit.cli.encrypted_node import run_node_command


async def test_reload_prints_changes_or_the_nodes_error(tmp_path):
    create_network(NetworkPlan(tmp_path / "net", members=1, banks=1), unix_ms())
    node_dir = tmp_path / "net/nodes/bank-a"
    results = [
        {"error": "bad certificate"},
        {"taken_over": ["peer 4 is new"], "needs_a_restart": ["api_port"], "misconfigured": []},
    ]

    async def reload():
        return results.pop()

    command = ("reload", "--config", str(node_dir / "node.toml"))
    code, output = run_node_command(*command)
    assert (code, "no node is running" in output) == (1, True)
    lock, listener = (
        FolderLock(node_dir / "data"),
        ControlListener(node_dir / "data", "reload", reload),
    )
    await listener.start()
    code, output = await asyncio.to_thread(run_node_command, *command)
    assert code == 0, output
    assert "applied: peer 4 is new\n  needs a restart: api_port" in output
    code, output = await asyncio.to_thread(run_node_command, *command)
    assert (code, "could not reload: bad certificate" in output) == (1, True)
    await listener.stop()
    lock.release()


def test_request_to_another_lock_holder_times_out_and_is_withdrawn(tmp_path):
    lock = FolderLock(tmp_path)
    with pytest.raises(OperationalError, match="did not respond to the rekey request"):
        send_control_request(tmp_path, "rekey", timeout_s=0)
    assert [path.name for path in tmp_path.iterdir()] == ["in-use"]
    lock.release()


def test_request_does_not_follow_a_link_that_replaces_it(tmp_path, monkeypatch):
    secret, lock = tmp_path / "secret", FolderLock(tmp_path)
    secret.write_text('{"error": "secret"}\n')

    def replace_request(_):
        (request,) = tmp_path.glob("request-*")
        request.write_text("{}\n")
        request.unlink()
        request.symlink_to(secret)

    monkeypatch.setattr("time.sleep", replace_request)
    assert send_control_request(tmp_path, "reload") == {}
    lock.release()
