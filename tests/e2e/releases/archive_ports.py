"""Moves an unpacked network of an earlier release to free ports."""

import os
import re
from pathlib import Path

from localnet.network import find_free_ports

PORT_COUNT = 20


def reassign_ports(folder: Path, old_base_port: int) -> None:
    """Reassign the network's ports to ones that are free on this machine."""
    new_base_port = int(os.environ.get("TALLYSTICK_TEST_PORT", "0")) or find_free_ports(PORT_COUNT)

    def shift_port(number: re.Match[str]) -> str:
        port = int(number[0])
        return (
            str(port - old_base_port + new_base_port)
            if old_base_port <= port < old_base_port + PORT_COUNT
            else number[0]
        )

    settings = (f"{name}.toml" for name in ("node", "books", "bank", "iso", "fraud"))
    for name in ("network.json", "setup-state.json", *settings):
        for path in folder.rglob(name):
            path.write_text(re.sub(r"\b\d{5}\b", shift_port, path.read_text()))
