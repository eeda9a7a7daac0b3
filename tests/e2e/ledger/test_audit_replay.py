"""Tests `tallystick audit replay` as a command, with real workers and a real observer."""

import json
import socket
import subprocess
from concurrent.futures import Future
from pathlib import Path
from threading import Thread
from unittest.mock import Mock

import pytest

from localnet.certified_month import Month, generate_month
from localnet.network import OBSERVER, LocalNetwork, tallystick_command
from localnet.ray_cluster import ray_cluster, replay_killing_a_worker
from localnet.waiting import wait_until
from tallystick.common.errors import OperationalError


@pytest.fixture(scope="module")
def month(tmp_path_factory: pytest.TempPathFactory) -> Month:
    return generate_month(tmp_path_factory.mktemp("audit") / "network", 40, 6, 4)


def run_cli(*args: object) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        tallystick_command(*map(str, args)), capture_output=True, text=True, check=False
    )


def test_replay_of_backup_survives_killed_worker(month: Month, tmp_path: Path) -> None:
    result = run_cli("ledger", "backup", "--to", tmp_path / "backup", "--config", month.config)
    assert result.returncode == 0, result.stderr
    observer = month.config.parent
    code, output = replay_killing_a_worker(
        [
            str(tmp_path / "backup"),
            str(observer / "snapshots"),
            f"--genesis={month.network.folder}/genesis.json",
            f"--key=file:{observer}/keys/storage.key",
        ]
    )
    assert code == 0, output
    assert "segments: 4, workers: 2, workers lost: 1" in output


def test_ray_replaces_a_killed_worker(month: Month) -> None:
    pytest.importorskip("ray", reason="only ./scripts/setup --all installs Ray")
    with ray_cluster() as cluster:
        code, output = replay_killing_a_worker(["--config", str(month.config)], cluster)
    assert code == 0, output
    assert "segments: 4, workers: 2, workers lost: 1" in output


@pytest.mark.parametrize("reply", [b"-ERR unknown command\r\n", b"HTTP/1.1 400 \r\n\r\n", b""])
def test_ray_address_of_another_service_is_refused(
    reply: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    ray = pytest.importorskip("ray", reason="only ./scripts/setup --all installs Ray")
    from tallystick.node.maintenance.replay.ray_workers import connect_to_cluster

    def respond() -> None:
        with server.accept()[0] as client:
            client.recv(1_024)
            client.sendall(reply)

    monkeypatch.setattr(ray, "init", lambda *_, **__: pytest.fail("Ray would retry for minutes"))
    with socket.create_server(("127.0.0.1", 0)) as server:
        Thread(target=respond, daemon=True).start()
        address = f"127.0.0.1:{server.getsockname()[1]}"
        with (
            pytest.raises(OperationalError, match="is not a Ray head"),
            connect_to_cluster(address),
        ):
            pass


@pytest.mark.parametrize("outcome", ["rows", OSError("lost")])
@pytest.mark.parametrize("is_early", [True, False])
def test_ray_call_gets_outcome_even_if_completed_immediately(
    outcome: object, is_early: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    ray = pytest.importorskip("ray", reason="only ./scripts/setup --all installs Ray")
    from tallystick.node.maintenance.replay.ray_workers import RayActor

    source: Future[object] = Future()
    complete = source.set_exception if isinstance(outcome, OSError) else source.set_result
    actor = Mock(**{"call.remote.return_value.future.return_value": source})
    monkeypatch.setattr(ray, "remote", lambda **_: lambda _: Mock(remote=lambda *_: actor))
    if is_early:
        complete(outcome)
    call = RayActor(b"").submit("compare")
    assert not call.cancel()
    if not is_early:
        complete(outcome)
    assert (call.exception(0) or call.result(0)) is outcome


def test_replay_verifies_encrypted_observer_snapshots(
    tmp_path: Path,
) -> None:
    network = LocalNetwork.init(tmp_path / "network", members=1)
    config = network.node_folder(OBSERVER) / "node.toml"
    settings = '[storage]\nsnapshots = "snapshots"\nsnapshot_interval_s = 1\n'
    config.write_text(config.read_text().replace("[storage]\n", settings))
    try:
        network.start_all()
        wait_until(lambda: len(list(config.parent.glob("snapshots/state-*"))) > 2, "no snapshots")
        assert "is in use" in run_cli("audit", "replay", "--config", config).stderr
    finally:
        network.stop()
    files = list(config.parent.glob("snapshots/*/*"))
    assert all(file.read_bytes().startswith(b"tallystick-segment/1") for file in files)
    report = json.loads(run_cli("audit", "replay", "--config", config, "--json").stdout)
    assert (report["sound"], report["verified"]["height"]) == (True, report["last"])
    assert len(report["segments"]) > 2
