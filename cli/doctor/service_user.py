"""Runs `tallystick node check` as the service's user, because root can access files that this user
cannot.
"""

import json
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from tallystick.common.child_processes import tallystick_command

CHECK_SECONDS_MAX = 600.0
"""Timeout for the check. For a stopped node, it copies the newest ledger files and opens the
ledger.
"""


@dataclass(frozen=True, slots=True)
class NodeCheckResult:
    """The result of `tallystick node check`."""

    stops: tuple[str, ...]
    """Problems that would prevent the node from starting."""
    links: tuple[str, ...] = ()
    """Problems that would prevent a connection to one peer."""
    is_running: bool = False


def check_as(uid: int, gid: int, config: Path, program: str = sys.executable) -> NodeCheckResult:
    """Run `tallystick node check` on `config` as the given user and group. Only root can specify
    another user.
    """
    command = tallystick_command("node", "check", "--json", "--config", str(config), python=program)
    try:
        done = subprocess.run(  # noqa: S603  # our own program
            command, user=uid, group=gid, extra_groups=(), cwd="/", capture_output=True, text=True, check=False, timeout=CHECK_SECONDS_MAX
        )  # fmt: skip
    except OSError as error:
        return NodeCheckResult((f"the node's user cannot run {program}: {error.strerror}",))
    except subprocess.TimeoutExpired:
        return NodeCheckResult((f"the check timed out after {CHECK_SECONDS_MAX:.0f} s",))
    try:
        document = json.loads(done.stdout or done.stderr)
        if "errors" in document:
            return NodeCheckResult(tuple(document["errors"]))
        stops, links = document["stops_the_start"], document["costs_a_link"]
        return NodeCheckResult(tuple(stops), tuple(links), bool(document["running"]))
    except (ValueError, KeyError, TypeError):
        last = (done.stderr or done.stdout).strip().splitlines()[-1:] or [f"exit code {done.returncode}"]  # fmt: skip
        return NodeCheckResult((f"the check could not be run: {last[0]}",))
