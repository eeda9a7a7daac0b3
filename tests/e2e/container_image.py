"""Performs the steps of the `Containerfile` without a container engine, and runs the result with
the restrictions of a container.
"""

import json
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from tests.e2e import debian_root
from tests.e2e.debian_root import ROOT

RUN_SCRIPT = """
set -e
mount --bind "$0" "$0"
cd "$0"
mount --bind "$1" var/lib/tallystick
mount --bind -o ro "$2" etc/tallystick
mount -t proc proc proc
mount -t tmpfs tmpfs dev/shm
mount -t tmpfs tmpfs tmp
mount -o remount,bind,ro .
pivot_root . .
umount -l .
cd "$3"
shift 3
exec "$@"
"""
"""Mounts a volume, the secrets and scratch space on a read-only root, and enters it."""


@dataclass
class Image:
    """A build stage: its root file system and the settings that its instructions made."""

    root: Path
    settings: dict[str, str] = field(default_factory=dict)


def read_instructions() -> list[tuple[str, str]]:
    """Return each instruction of the `Containerfile` with its arguments."""
    lines = (ROOT / "Containerfile").read_text().replace("\\\n", "").splitlines()
    return [tuple(line.split(" ", 1)) for line in lines if line and not line.startswith("#")]


def list_context_files() -> list[str]:
    """Return the files that `.dockerignore` lets into the build."""
    lines = (ROOT / ".dockerignore").read_text().splitlines()
    allowed = {line[1:] for line in lines if line.startswith("!")}
    return [name for name in debian_root.list_checkout_files() if name.split("/")[0] in allowed]


def build_image(base: Path) -> Image:
    """Build every stage beside the Debian root `base`, and return the last one."""
    context = base.with_name("context")
    debian_root.copy_files(list_context_files(), context)
    stages = {"${BASE}": base}
    for instruction, text in read_instructions():
        words = text.split()
        if instruction == "FROM":
            image = Image(base.with_name(f"stage-{len(stages)}"))
            copy_path(stages[words[0]], image.root)
            stages[words[2] if len(words) == 3 else ""] = image.root
        elif instruction == "RUN":
            assert not image.settings, "RUN after ENV, USER or WORKDIR is not supported"
            result = debian_root.run_as_root(image.root, text)
            assert result.returncode == 0, f"{text}\n{result.stdout}{result.stderr}"
        elif instruction == "COPY":
            source = stages[words[0].removeprefix("--from=")] if len(words) == 3 else context
            copy_path(source / words[-2].lstrip("/"), image.root / words[-1].lstrip("/"))
        elif instruction != "ARG":
            assert instruction in ("ENV", "USER", "WORKDIR", "ENTRYPOINT", "CMD"), instruction
            image.settings[instruction] = text
    return image


def copy_path(source: Path, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    subprocess.run(["cp", "-aT", source, target], check=True)


def project_secrets(source: Path, volume: Path, version: str, mode: int, group: int) -> None:
    """Publish the files of `source` as the kubelet does: owned by root, in a hidden folder that the
    link `..data` selects. The previous version is deleted.
    """
    previous = list(volume.glob("..[0-9]*"))
    folder = volume / f"..{version}"
    shutil.copytree(source, folder)
    for path in (folder, *folder.rglob("*")):
        os.chown(path, 0, group)
        path.chmod(0o755 if path.is_dir() else mode)
    (volume / "..data_tmp").symlink_to(folder.name)
    (volume / "..data_tmp").replace(volume / "..data")
    for entry in folder.iterdir():
        if not (volume / entry.name).is_symlink():
            (volume / entry.name).symlink_to(f"..data/{entry.name}")
    for path in previous:
        shutil.rmtree(path)


@dataclass(frozen=True)
class Pod:
    """Runs an image as its user, without privileges, with one volume and one folder of secrets."""

    image: Image
    volume: Path
    secrets: Path

    def build_command(self, *args: object, entrypoint: list[str] | None = None) -> list[str]:
        settings = self.image.settings
        uid, gid = settings["USER"].split(":")
        command = [
            *("unshare", "--mount", "--pid", "--fork", "--kill-child", "sh", "-c", RUN_SCRIPT),
            *(self.image.root, self.volume, self.secrets, settings["WORKDIR"]),
            *("/usr/bin/setpriv", f"--reuid={uid}", f"--regid={gid}", "--clear-groups"),
            *("--no-new-privs", "--bounding-set=-all", "--pdeathsig=keep"),
            *("/usr/bin/env", "-i", *settings["ENV"].split()),
            *(entrypoint or json.loads(settings["ENTRYPOINT"])),
            *args,
        ]
        return list(map(str, command))

    def run(self, *args: object, entrypoint: list[str] | None = None) -> tuple[int, str]:
        """Run a container to its end, and return its exit code and output."""
        command = self.build_command(*args, entrypoint=entrypoint)
        result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=600)
        return result.returncode, result.stdout + result.stderr

    def run_checked(self, *args: object) -> str:
        code, output = self.run(*args)
        assert code == 0, output
        return output

    @contextmanager
    def serve(self, *args: object) -> Iterator[None]:
        """Run a server from its first line of output until the block ends. Then send SIGTERM to
        process 1 of its container, and require a clean exit.
        """
        log = self.volume.with_name(f"{args[0]}.log")
        with (
            log.open("w") as log_file,
            subprocess.Popen(
                self.build_command(*args), stdout=subprocess.PIPE, stderr=log_file
            ) as server,
        ):
            try:
                assert server.stdout.readline(), log.read_text()
                yield
                first_pid = Path(f"/proc/{server.pid}/task/{server.pid}/children").read_text()
                os.kill(int(first_pid), signal.SIGTERM)
                assert server.wait(120) == 0, log.read_text()
            finally:
                server.kill()
        assert "Traceback" not in log.read_text(), log.read_text()
