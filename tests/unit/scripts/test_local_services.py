"""Tests that `./scripts/services` immediately reports problems that would prevent a server from
starting.
"""

import os
import stat
from pathlib import Path

import pytest

import local_services
from localnet.network import ScriptError


def test_a_network_is_named_by_its_folder_or_its_file(tmp_path: Path) -> None:
    (tmp_path / "network.json").touch()
    assert local_services.network_in(tmp_path) == tmp_path
    assert local_services.network_in(tmp_path / "network.json") == tmp_path
    assert local_services.network_in(None) is None
    with pytest.raises(ScriptError, match=r"mistyped: network\.json not found"):
        local_services.network_in(tmp_path / "mistyped")


def test_a_folder_that_servers_may_not_enter_is_named(tmp_path: Path) -> None:
    private = tmp_path / "private"
    private.mkdir(mode=0o700)
    assert local_services.closed_above(private / "services") == private
    private.chmod(0o711)
    assert local_services.closed_above(private / "services") != private


def test_a_strict_umask_closes_no_folder_of_servers(tmp_path: Path) -> None:
    before = os.umask(0o077)
    try:
        local_services.make_open(tmp_path / "run" / "services")
        assert os.umask(0o077) == 0o077
    finally:
        os.umask(before)
    for made in (tmp_path / "run", tmp_path / "run" / "services"):
        assert stat.S_IMODE(made.stat().st_mode) == 0o755


def test_a_server_of_another_user_is_not_said_to_be_down(tmp_path: Path) -> None:
    theirs = tmp_path / "redis"
    assert local_services.kept_of(theirs).folder == theirs, "nobody has started it yet"
    theirs.mkdir(mode=0o000)
    me = os.geteuid()
    if me == 0:  # root can access any directory
        os.seteuid(65_534)
    try:
        with pytest.raises(ScriptError, match="run this command with sudo"):
            local_services.kept_of(theirs)
    finally:
        os.seteuid(me)


def test_a_folder_that_cannot_be_made_is_named(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(ScriptError, match="Not a directory"):
        local_services.make_open(tmp_path / "file" / "services")
