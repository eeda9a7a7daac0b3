"""Starts a party's node as a background process that outlives the command."""

import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tallystick.common.atomic_files import write_output
from tallystick.network.wire.errors import OperationalError
from tallystick.node.config import load_config
from tallystick.node.storage.folder_lock import FolderInUse, FolderLock

_LOG_TAIL_BYTES: Final = 4_096


@dataclass(frozen=True, slots=True)
class NodeProcess:
    process: "subprocess.Popen[bytes]"
    log: Path

    def check_running(self) -> None:
        """Raise `OperationalError`, with the last line of the log, if the node has exited."""
        if (exit_code := self.process.poll()) is None:
            return
        with self.log.open("rb") as file:
            file.seek(max(0, self.log.stat().st_size - _LOG_TAIL_BYTES))
            last_line = file.read().decode(errors="replace").strip().rpartition("\n")[2]
        raise OperationalError(f"the node exited with code {exit_code} ({self.log}): {last_line}")


def start_node_unless_running(config: Path, *, from_snapshot: bool) -> NodeProcess | None:
    """Start the node with `node.log` and `node.pid` next to `config`. Return None if it runs."""
    settings = load_config(config)
    try:
        FolderLock(settings.data).release()
    except FolderInUse:
        return None
    group = "node" if settings.role == "member" else "observer"
    command = [sys.executable, "-m", "tallystick", group, "run", "--config", str(config)]
    log = config.with_name("node.log")
    with log.open("ab") as output:
        process = subprocess.Popen(  # noqa: S603  # our own command, without a shell
            [*command, "--join"] if from_snapshot else command,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            cwd=config.parent,
            start_new_session=True,
        )
    write_output(config.with_name("node.pid"), f"{process.pid}\n".encode())
    return NodeProcess(process, log)
