"""Installs programs from conda-forge with micromamba, at pinned versions."""

import shutil
from pathlib import Path

from localnet.errors import ScriptError
from servers.server_folder import lock_folder, run_program, servers_root


def install_conda_packages(*packages: str) -> Path:
    """Install packages, each `NAME=VERSION`, unless they exist. Return the folder of programs."""
    folder = servers_root(None) / "packages" / "+".join(packages).replace("=", "-")
    folder.parent.mkdir(parents=True, exist_ok=True)
    with lock_folder(folder.parent):
        if not (folder / "complete").exists():
            if shutil.which("micromamba") is None:
                raise ScriptError(f"install micromamba, which fetches {' '.join(packages)}")
            shutil.rmtree(folder, ignore_errors=True)
            command = ["micromamba", "create", "--yes", "--quiet", "--prefix", str(folder)]
            channel = ["--override-channels", "--channel", "conda-forge"]
            run_program("micromamba failed", [*command, *channel, *packages])
            (folder / "complete").touch()
    return folder / "bin"
