"""Tests that commands which require an empty directory accept the root of a new volume."""

from pathlib import Path

import pytest
from typer.testing import CliRunner

from tallystick.cli.bootstrap.commands import network_app
from tallystick.deploy.local_network.network_init import NetworkPlan, create_network
from tallystick.deploy.onboarding import node_setup
from tallystick.deploy.validator.spare_node import prepare_spare
from tallystick.node.config import load_config
from tallystick.node.storage.folder_contents import is_folder_unused, walk_user_entries
from tallystick.testing import free_base_port
from tests.unit.cli.books_commands import run_books_init
from tests.unit.deploy.onboarding.invitations import NOW_MS, prepare_node


def make_fresh_volume(path: Path) -> Path:
    (path / "lost+found").mkdir(parents=True)
    (path / "lost+found" / "#12").touch()
    return path


@pytest.fixture
def network(tmp_path: Path) -> Path:
    create_network(NetworkPlan(tmp_path / "net", members=2, banks=3), NOW_MS)
    return tmp_path / "net"


def test_only_system_entries_are_ignored(tmp_path: Path) -> None:
    assert is_folder_unused(make_fresh_volume(tmp_path))
    (tmp_path / ".keys").mkdir()
    (tmp_path / ".keys" / "key").touch()
    assert not is_folder_unused(tmp_path)
    assert not is_folder_unused(tmp_path / ".keys" / "key")
    assert [path.name for path in walk_user_entries(tmp_path)] == [".keys", "key"]


def test_network_init_accepts_fresh_volume(tmp_path: Path) -> None:
    result = CliRunner().invoke(
        network_app,
        [
            "init",
            str(make_fresh_volume(tmp_path)),
            "--members",
            "1",
            "--base-port",
            str(free_base_port(2)),
        ],
    )
    assert result.exit_code == 0, result.output


def test_books_init_accepts_fresh_volume(network: Path, tmp_path: Path) -> None:
    result = run_books_init(network, make_fresh_volume(tmp_path / "books"))
    assert result.exit_code == 0, result.output


def test_node_prepare_accepts_fresh_volume(network: Path) -> None:
    make_fresh_volume(network.parent / "bank-c")
    result = prepare_node(network, "--host", "192.0.2.7")
    assert result.exit_code == 0, result.output


def test_failed_prepare_leaves_volume_unchanged(
    network: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def raise_disk_full(*_: object) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(node_setup, "write_certificate", raise_disk_full)
    folder = make_fresh_volume(network.parent / "bank-c")
    assert "No space left" in prepare_node(network, "--host", "192.0.2.7").output
    assert sorted(path.name for path in folder.rglob("*")) == ["#12", "lost+found"]


def test_prepare_spare_accepts_fresh_volume(network: Path) -> None:
    old = load_config(network / "nodes" / "bank-b" / "node.toml")
    spare = prepare_spare(old, 501, make_fresh_volume(network / "nodes" / "spare"), 0, 0)
    assert load_config(spare.folder / "node.toml").id == 501
