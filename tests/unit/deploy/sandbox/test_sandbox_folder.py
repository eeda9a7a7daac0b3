"""`tallystick sandbox` deletes only a sandbox's own data, and only when it should."""

import socket

import pytest

from tallystick.common.errors import OperationalError
from tallystick.deploy.sandbox.layout import PORT_COUNT, Sandbox
from tallystick.deploy.sandbox.runner import lock_sandbox
from tallystick.testing import free_base_port


@pytest.fixture
def sandbox(tmp_path):
    sandbox = Sandbox(tmp_path, free_base_port(PORT_COUNT), is_complete=True)
    sandbox.save()
    for name in ("bank-a", "links", "my-notes"):
        (tmp_path / name).mkdir()
    return sandbox


@pytest.mark.parametrize(
    ("is_complete", "reset", "is_kept"),
    [(True, False, True), (True, True, False), (False, False, False)],
)
def test_data_is_kept_unless_reset_or_incomplete(sandbox, is_complete, reset, is_kept):
    sandbox.is_complete = is_complete
    sandbox.save()
    with lock_sandbox(sandbox.folder, None, reset=reset):
        assert Sandbox.load(sandbox.folder) == Sandbox(sandbox.folder, sandbox.base_port, is_kept)
    assert sandbox.own.folder.exists() == is_kept
    assert (sandbox.folder / "my-notes").exists()
    assert not sandbox.links_folder.exists()


def test_interrupted_move_keeps_data_and_continues_until_reset(sandbox):
    free_port = sandbox.base_port
    sandbox.base_port += 1
    sandbox.save()
    for base_port in free_port, None:
        with lock_sandbox(sandbox.folder, base_port, reset=False) as moving:
            assert moving == Sandbox(sandbox.folder, free_port, is_complete=True, is_moving=True)
        assert sandbox.own.folder.exists()
    with lock_sandbox(sandbox.folder, None, reset=True) as empty:
        assert not empty.is_moving


def assert_refused(sandbox, message, base_port=None, reset=True):
    with (
        pytest.raises(OperationalError, match=message),
        lock_sandbox(sandbox.folder, base_port, reset=reset),
    ):
        pass
    assert sandbox.own.folder.exists()


def test_refused_start_deletes_nothing(sandbox):
    with lock_sandbox(sandbox.folder, None, reset=False):
        assert_refused(sandbox, "already running")
    with socket.create_server(("127.0.0.1", sandbox.base_port + 1)):
        assert_refused(sandbox, f"port {sandbox.base_port + 1} is in use")
        assert_refused(sandbox, "is in use", sandbox.base_port + 1, reset=False)
    assert Sandbox.load(sandbox.folder) == sandbox
    (sandbox.folder / "sandbox.json").write_text('{"name": "another program"}')
    assert_refused(sandbox, "contains no sandbox")
    (sandbox.folder / "sandbox.json").unlink()
    assert_refused(sandbox, "contains no sandbox")
