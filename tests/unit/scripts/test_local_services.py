"""Tests that `./scripts/services` immediately reports problems that would prevent a server from
starting.
"""

import os
import stat
from pathlib import Path

import pytest

import local_services
from localnet.errors import ScriptError


def test_network_is_found_by_folder_or_file(tmp_path: Path) -> None:
    (tmp_path / "network.json").touch()
    assert local_services.resolve_network_folder(tmp_path) == tmp_path
    assert local_services.resolve_network_folder(tmp_path / "network.json") == tmp_path
    assert local_services.resolve_network_folder(None) is None
    with pytest.raises(ScriptError, match=r"mistyped: network\.json not found"):
        local_services.resolve_network_folder(tmp_path / "mistyped")


def test_inaccessible_parent_folder_is_detected(tmp_path: Path) -> None:
    private = tmp_path / "private"
    private.mkdir(mode=0o700)
    assert local_services.find_untraversable_parent(private / "services") == private
    private.chmod(0o711)
    assert local_services.find_untraversable_parent(private / "services") != private


def test_server_folders_ignore_strict_umask(tmp_path: Path) -> None:
    old_umask = os.umask(0o077)
    try:
        local_services.create_traversable_folder(tmp_path / "run" / "services")
        assert os.umask(0o077) == 0o077
    finally:
        os.umask(old_umask)
    for folder in (tmp_path / "run", tmp_path / "run" / "services"):
        assert stat.S_IMODE(folder.stat().st_mode) == 0o755


def test_server_owned_by_another_user_suggests_sudo(tmp_path: Path) -> None:
    foreign_folder = tmp_path / "redis"
    assert local_services.get_server_directory(foreign_folder).folder == foreign_folder, (
        "nobody has started it yet"
    )
    foreign_folder.mkdir(mode=0o000)
    euid = os.geteuid()
    if euid == 0:  # root can access any directory
        os.seteuid(65_534)
    try:
        with pytest.raises(ScriptError, match="run this command with sudo"):
            local_services.get_server_directory(foreign_folder)
    finally:
        os.seteuid(euid)


def test_uncreatable_folder_gives_clear_error(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(ScriptError, match="Not a directory"):
        local_services.create_traversable_folder(tmp_path / "file" / "services")
