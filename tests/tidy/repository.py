"""The repository's root, packages and tracked files."""

import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent.parent
PACKAGES = (
    "cli",
    "common",
    "consensus",
    "contracts",
    "deploy",
    "network",
    "node",
    "server",
    "services",
    "wallet",
    "tallystick",
)


TEXT_SUFFIXES = {
    ".py",
    ".pyi",
    ".js",
    ".html",
    ".md",
    ".toml",
    ".in",
    ".lock",
    ".txt",
    ".csv",
    ".json",
    ".cfg",
    "",
}


def list_tracked_files() -> list[Path]:
    result = subprocess.run(["git", "ls-files", "-z"], cwd=ROOT, capture_output=True, check=False)
    if result.returncode != 0:
        pytest.skip("not a git checkout")
    return [
        ROOT / name
        for name in result.stdout.decode().split("\0")
        if name and (ROOT / name).is_file()
    ]


def read_tracked_texts() -> list[tuple[Path, str]]:
    files = [
        path
        for path in list_tracked_files()
        if path.suffix in TEXT_SUFFIXES and not path.is_symlink()
    ]
    return [(path, path.read_text("utf-8")) for path in files]
