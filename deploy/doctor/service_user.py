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

    startup_errors: tuple[str, ...]
    """Problems that would prevent the node from starting."""
    peer_errors: tuple[str, ...] = ()
    """Problems that would prevent a connection to one peer."""
    is_running: bool = False


def run_check_as_user(
    uid: int, gid: int, config: Path, program: str = sys.executable
) -> NodeCheckResult:
    """Run `tallystick node check` on `config` as the given user and group. Only root can specify
    another user.
    """
    command = tallystick_command("node", "check", "--json", "--config", str(config), python=program)
    try:
        process = subprocess.run(  # noqa: S603  # our own program
            command,
            user=uid,
            group=gid,
            extra_groups=(),
            cwd="/",
            capture_output=True,
            text=True,
            check=False,
            timeout=CHECK_SECONDS_MAX,
        )
    except OSError as error:
        return NodeCheckResult((f"the node's user cannot run {program}: {error.strerror}",))
    except subprocess.TimeoutExpired:
        return NodeCheckResult((f"the check timed out after {CHECK_SECONDS_MAX:.0f} s",))
    try:
        document = json.loads(process.stdout or "{}")
        if "stops_the_start" not in document:
            return NodeCheckResult(tuple(json.loads(process.stderr)["errors"]))
        startup_errors = document["stops_the_start"]
        peer_errors = document["costs_a_link"]
        return NodeCheckResult(tuple(startup_errors), tuple(peer_errors), bool(document["running"]))
    except (ValueError, KeyError, TypeError):
        output_lines = (process.stderr or process.stdout).strip().splitlines()
        reason = output_lines[-1] if output_lines else f"exit code {process.returncode}"
        return NodeCheckResult((f"the check could not be run: {reason}",))
