"""Runs a network with nodes of two releases: this checkout and an earlier release taken from git.

The earlier release runs from its own source files, using the packages of the current environment.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import sysconfig
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from localnet.errors import ScriptError
from localnet.network import OBSERVER, LocalNetwork, find_free_ports, run_tallystick

ROOT = Path(__file__).resolve().parent.parent.parent
PREVIOUS_COMMIT = "8afff9c43"
"""The commit of the previous release, the only one that this release runs beside."""
PREVIOUS_VERSION = "0.6.0"
CURRENT_PYTHON = sys.executable

AUDITOR = "auditor"
"""A second observer, so that each release can run one."""
AUDITOR_ID = 1001


def find_release_unavailable_reason(commit: str = PREVIOUS_COMMIT) -> str | None:
    """Return the reason why git cannot provide an earlier release, or None if it can."""
    if shutil.which("git") is None or not (ROOT / ".git").exists():
        return "the previous release is unavailable because this is not a git checkout"
    command = ["git", "cat-file", "-e", f"{commit}^{{commit}}"]
    if subprocess.run(command, cwd=ROOT, capture_output=True, check=False).returncode != 0:
        return (
            f"the previous release (commit {commit}) is not in this clone; if it is shallow, run "
            "`git fetch --unshallow`"
        )
    return None


def unpack_previous_release(
    folder: Path, commit: str = PREVIOUS_COMMIT, version: str = PREVIOUS_VERSION
) -> str:
    """Unpack an earlier release into `folder`, and return the path of a Python interpreter that
    imports it.

    Raises `ScriptError` if git does not have that commit.
    """
    if reason := find_release_unavailable_reason(commit):
        raise ScriptError(reason)
    archive = folder / "earlier.tar"
    subprocess.run(["git", "archive", "--output", str(archive), commit], cwd=ROOT, check=True)
    source = folder / "earlier"
    shutil.unpack_archive(archive, source)
    archive.unlink()
    venv_command = [sys.executable, "-m", "venv", "--without-pip", str(source / ".venv")]
    subprocess.run(venv_command, check=True)
    (site,) = (source / ".venv" / "lib").glob("python*/site-packages")
    # Directories listed in a .pth file are searched, but their own .pth files, which point to this
    # checkout, are not read.
    (site / "earlier.pth").write_text(f"{source}\n{sysconfig.get_path('purelib')}\n")
    dist_info = site / f"tallystick-{version}.dist-info"
    dist_info.mkdir()
    (dist_info / "METADATA").write_text(
        f"Metadata-Version: 2.1\nName: tallystick\nVersion: {version}\n"
    )
    python = source / ".venv" / "bin" / "python"
    probe_script = "import tallystick.node; print(tallystick.node.__file__)"
    result = subprocess.run(
        [python, "-P", "-c", probe_script], capture_output=True, text=True, check=True
    )
    if not Path(result.stdout.strip()).is_relative_to(source):
        raise ScriptError(
            f"{python} imports {result.stdout.strip()} instead of the previous release"
        )
    return str(python)


@dataclass(slots=True)
class MixedNetwork(LocalNetwork):
    """A network of four validators and two observers on mixed releases. `python_by_node` maps each
    node to the interpreter of its release.
    """

    python_by_node: dict[str, str] = field(default_factory=dict)

    def node_folder(self, name: str) -> Path:
        if name == AUDITOR:
            return self.folder / "observers" / AUDITOR
        return LocalNetwork.node_folder(self, name)

    @classmethod
    def found(
        cls, folder: Path, python: str, engine: str, *, auditor: bool = True, keep: bool = False
    ) -> "MixedNetwork":
        """Run `network init` with the release of `python`, and assign all nodes to that release. No
        node is started.
        """
        port = int(os.environ.get("TALLYSTICK_TEST_PORT", "0")) or find_free_ports(20)
        args = ("network", "init", str(folder), "--engine", engine, "--base-port", str(port))
        run_release_command(python, *args)
        network = cls(folder, keep)
        if auditor:
            network._add_auditor(python)
        network.python_by_node = dict.fromkeys(
            (*network.members, OBSERVER, *([AUDITOR] if auditor else ())), python
        )
        return network

    def _add_auditor(self, python: str) -> None:
        """Add the second observer, reusing the observer keys of a throwaway network."""
        other_folder = self.folder.with_name(f"{self.folder.name}-other")
        run_release_command(python, "network", "init", str(other_folder))
        observer_folder = self.node_folder(OBSERVER)
        donor_folder = other_folder / "observers" / OBSERVER
        auditor = self.node_folder(AUDITOR)
        shutil.copytree(donor_folder, auditor)
        donor_entry = json.loads((other_folder / "network.json").read_text())["observers"][0]
        document = self.document
        port = int(document["observers"][0]["url"].rpartition(":")[2])
        settings = (observer_folder / "node.toml").read_text().replace(OBSERVER, AUDITOR)
        settings = settings.replace("id = 1000", f"id = {AUDITOR_ID}")
        (auditor / "node.toml").write_text(settings.replace(str(port), str(port + 1)))
        document["observers"].append(
            {
                **donor_entry,
                "node": AUDITOR_ID,
                "name": AUDITOR,
                "url": f"https://127.0.0.1:{port + 1}",
                "certificate": f"observers/{AUDITOR}/keys/tls.crt",
            }
        )
        (self.folder / "network.json").write_text(json.dumps(document))
        for member in self.members:
            path = self.node_folder(member) / "node.toml"
            entry = re.search(r"\[\[peers\]\]\nid = 1000\n.*", path.read_text(), re.DOTALL)
            if entry is None:
                raise ScriptError(f"{path} does not list the observer")
            peer_entry = (
                entry[0].replace(OBSERVER, AUDITOR).replace("id = 1000", f"id = {AUDITOR_ID}")
            )
            key = f'tls_key_hash = "{donor_entry["tls_key_hash"]}"'
            peer_entry = re.sub(r'tls_key_hash = ".*"', key, peer_entry)
            path.write_text(f"{path.read_text().rstrip()}\n\n{peer_entry}")

    def command(self, name: str) -> list[str]:
        role = "observer" if name in (OBSERVER, AUDITOR) else "node"
        return [*release_command(self.python_by_node[name]), role]

    def replace(self, name: str, python: str, ready_s: float) -> float:
        """Switch one node to another release as an operator would: stop it, restart it with
        `python`, and wait until it is ready.

        Returns the downtime in seconds.
        """
        start_s = time.monotonic()
        if (status := self.signal(name, signal.SIGTERM)) != 0:
            raise ScriptError(f"{name} exited with status {status} after SIGTERM")
        self.python_by_node[name] = python
        self.start(name)
        self.wait_ready(name, ready_s)
        return time.monotonic() - start_s

    def say(self, python: str, *args: str) -> dict[str, Any]:
        """Run a command of the given release with `--json` in the network's directory, and return
        the parsed output.
        """
        return dict(json.loads(run_release_command(python, *args, "--json", cwd=self.folder)))


def release_command(python: str) -> list[str]:
    """Return the `tallystick` command of an interpreter's release. `-P` prevents importing the
    package from the current directory.
    """
    return [python, "-P", "-m", "tallystick"]


def run_release_command(
    python: str, *args: str, cwd: Path | None = None, allowed_statuses: tuple[int, ...] = (0,)
) -> str:
    """Run `tallystick` with the given interpreter and return its output. Raise `ScriptError` if the
    exit status is not in `allowed_statuses`.
    """
    program = release_command(python)
    return run_tallystick(
        cwd or Path.cwd(), *args, exit_codes=allowed_statuses, program=program
    ).stdout
