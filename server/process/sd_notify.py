"""Reports the process's state to systemd (sd_notify(3)) by sending a datagram to $NOTIFY_SOCKET.

Nothing is sent if that variable is not set.
"""

import os
import socket

import structlog

_log = structlog.get_logger("service-manager")


def notify_service_manager(*states: str) -> None:
    """Send states such as `READY=1` or `STOPPING=1` to systemd. Never blocks or raises.

    If a notification is lost, the service manager's own configuration decides what happens.
    """
    address = os.environ.get("NOTIFY_SOCKET", "")
    if not address.startswith(("/", "@")):
        return
    if address.startswith("@"):
        address = "\0" + address[1:]  # abstract socket address
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as sender:
            sender.setblocking(False)
            sender.sendto("\n".join(states).encode(), address)
    except OSError as error:
        _log.warning("the service manager was not told", states=states, why=str(error))
