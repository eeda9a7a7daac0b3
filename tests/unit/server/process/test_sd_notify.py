"""Tests that a node notifies the service manager when it is ready, if `NOTIFY_SOCKET` is set."""

import socket
from pathlib import Path

import pytest

from tallystick.server.process.sd_notify import notify_service_manager


def test_notification_reaches_socket(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        notify_service_manager("READY=1", "STATUS=on")
        assert manager.recv(100) == b"READY=1\nSTATUS=on"


def test_abstract_socket_is_supported(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind("")  # the kernel assigns an abstract socket name
        monkeypatch.setenv("NOTIFY_SOCKET", "@" + manager.getsockname()[1:].decode())
        notify_service_manager("STOPPING=1")
        assert manager.recv(100) == b"STOPPING=1"


@pytest.mark.parametrize("address", ["", "nonsense", "/there/is/none"])
def test_missing_socket_is_ignored(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", address)
    notify_service_manager("READY=1")
