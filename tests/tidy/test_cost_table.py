"""Tests that `node/COSTS.md` gives the worst cost of every route and every peer message."""

import re
from importlib import import_module
from pathlib import Path
from typing import get_args

from tallystick.network.wire.frames import Channel
from tallystick.node.api.routes import ROUTES
from tallystick.node.api.scheduling import DIRECT_ROUTES
from tallystick.node.runtime.peer_requests import HISTORY_REQUESTS
from tests.tidy.peer_messages import MESSAGES_BY_CHANNEL

ROOT = Path(__file__).resolve().parents[2]
ROW = re.compile(r"^\| (`.+?`) \| \S.*? \| (\S.*) \|$", re.MULTILINE)
REGISTRATION = re.compile(
    r"(?:message_handlers\[(?!name\])|\.serve_queries\(|\.router\.add_\w+\()\s*([^,\]]+)"
)


def read_entries(heading):
    """Return each name in a section's table, and whether its row says that it takes turns."""
    text = (ROOT / "node" / "COSTS.md").read_text("utf-8")
    section = text.split(f"\n## {heading}\n")[1].partition("\n## ")[0]
    return sorted(
        (name, limit.startswith("Turns"))
        for names, limit in ROW.findall(section)
        for name in re.findall(r"`(.+?)`", names)
    )


def test_every_route_has_one_entry():
    expected = [(route.name, route.name not in DIRECT_ROUTES) for route in ROUTES]
    assert read_entries("Routes") == sorted(expected)


def test_every_frame_has_one_entry():
    unions = [union for channel in Channel for union in MESSAGES_BY_CHANNEL[channel]]
    kinds = [kind for union in unions for kind in get_args(union) or [union]]
    expected = {(kind.__name__, kind in HISTORY_REQUESTS) for kind in kinds}
    assert read_entries("Frames") == sorted(expected)


def test_every_path_and_message_of_the_peer_port_has_one_entry():
    names = []
    for path in [*ROOT.glob("node/**/*.py"), *ROOT.glob("network/transport/*.py")]:
        for constant in REGISTRATION.findall(path.read_text("utf-8")):
            parts = path.relative_to(ROOT).with_suffix("").parts
            value = getattr(import_module(".".join(["tallystick", *parts])), constant)
            names.append(value.partition("{")[0])
    assert read_entries("Peer port") == sorted((name, not name.startswith("/")) for name in names)
