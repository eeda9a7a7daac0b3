"""Builds the wheel and installs it, with one extra, into an empty virtual environment."""

import os
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

ROOT = Path(__file__).resolve().parents[2]
UV = Path(sys.executable).with_name("uv")
SYSTEM_PYTHON = "/usr/bin/python3"
"""The manual installs with it. The lowest versions have no wheels for the newest Python."""
_SOURCES = (
    "tallystick",
    *(link.name for link in (ROOT / "tallystick").iterdir() if link.is_symlink()),
)

_IMPORT_ALL = """
import importlib, pathlib, sys, tallystick
root = pathlib.Path(tallystick.__file__).parent
for package in sys.argv[1:]:
    files = sorted(root.joinpath(*package.split(".")).rglob("*.py"))
    assert files, package
    # These parts need another extra, whose scenario imports them.
    optional = {"node.maintenance": {"export", "ray_workers"}, "services.fraud": {"parquet_decoder"}}
    skipped = optional.get(package, set())
    for file in files:
        parts = file.relative_to(root).with_suffix("").parts
        if not {"migrations", *skipped} & set(parts) and parts[-1] != "__main__":
            importlib.import_module(".".join(("tallystick", *parts)).removesuffix(".__init__"))
"""


def read_declared_requirements() -> dict[str, list[Requirement]]:
    """Return the requirements of each extra. The key "" holds those of every installation."""
    lines = (ROOT / "requirements/runtime.in").read_text().splitlines()
    base = [text for line in lines if (text := line.partition("#")[0].strip())]
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    groups = {"": base, **project["optional-dependencies"]}
    return {extra: list(map(Requirement, texts)) for extra, texts in groups.items()}


def lower_bound(requirement: Requirement) -> Version | None:
    bounds = (
        Version(specifier.version)
        for specifier in requirement.specifier
        if specifier.operator == ">="
    )
    return max(bounds, default=None)


def run_checked(*command: object, **options: object) -> str:
    """Run a command that must succeed, and return its standard output."""
    result = subprocess.run(
        list(map(str, command)), capture_output=True, text=True, check=False, **options
    )
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def build_wheel(folder: Path) -> Path:
    """Build from a copy, so that no file of an earlier build in the checkout gets into the
    wheel.
    """
    source, ignored = folder / "source", shutil.ignore_patterns("__pycache__", "*.so")
    for name in _SOURCES:
        shutil.copytree(ROOT / name, source / name, symlinks=True, ignore=ignored)
    for name in ("requirements", "examples"):
        shutil.copytree(ROOT / name, source / name)
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, source)
    options = ("--wheel", "--python", SYSTEM_PYTHON, "--out-dir", folder)
    constraints = f"--build-constraints={ROOT}/requirements/dev.lock"
    unoptimized = os.environ | {"CFLAGS": "-O0 -g0"}
    run_checked(UV, "build", *options, constraints, source, env=unoptimized)
    (wheel,) = folder.glob("*.whl")
    return wheel


@dataclass(frozen=True)
class Installation:
    """A virtual environment, and the working directory of the commands that run in it."""

    venv: Path
    folder: Path
    env: Mapping[str, str]

    @classmethod
    def create(cls, wheel: Path, extra: str, folder: Path, *, lowest: bool) -> "Installation":
        """Install the lowest declared versions, or else the locked ones."""
        # Every environment is created at the same path, so that all can share the bytecode cache.
        venv = wheel.parent / ("lowest" if lowest else "locked")
        run_checked(UV, "venv", "--clear", "--python", SYSTEM_PYTHON, venv)
        if lowest:
            # `lowest-direct` applies only to requirements that the command line names.
            groups = read_declared_requirements()
            options = ["--resolution", "lowest-direct", *groups[""], *groups[extra]]
        else:
            locks = ("requirements/dev.lock", "requirements/ray.lock")
            options = [f"--constraints={ROOT / name}" for name in locks]
        target = f"{wheel}[{extra}]" if extra else wheel
        run_checked(UV, "pip", "install", "--python", venv, *options, target, cwd=folder)
        env = {name: text for name, text in os.environ.items() if "PYTHON" not in name}
        return cls(venv, folder, env | {"PYTHONPYCACHEPREFIX": f"{venv}-bytecode"})

    def list_versions(self) -> dict[str, Version]:
        output = run_checked(UV, "pip", "list", "--python", self.venv, "--format", "freeze")
        pairs = (line.split("==") for line in output.splitlines())
        return {canonicalize_name(name): Version(version) for name, version in pairs}

    def run_python(self, code: str, *args: object) -> str:
        python = self.venv / "bin" / "python"
        return run_checked(python, "-c", code, *args, cwd=self.folder, env=self.env)

    def import_all(self, *packages: str) -> None:
        """Import every module of these packages, also those that commands import on first use."""
        self.run_python(_IMPORT_ALL, *packages)

    def run(self, *args: object, exit_code: int = 0, **extra_env: str) -> str:
        """Run `tallystick`, and return its standard output and standard error."""
        result = subprocess.run(
            self._build_command(args),
            cwd=self.folder,
            env={**self.env, **extra_env},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        output = result.stdout + result.stderr
        assert result.returncode == exit_code, output
        assert "Traceback" not in output, output
        return output

    @contextmanager
    def run_server(self, *args: object) -> Iterator[None]:
        """Run a server from the moment that it prints its first line until the block ends."""
        log = self.folder / "server.log"
        with (
            log.open("w") as log_file,
            subprocess.Popen(
                self._build_command(args),
                cwd=self.folder,
                env=self.env,
                stdout=subprocess.PIPE,
                stderr=log_file,
            ) as server,
        ):
            try:
                assert server.stdout is not None
                assert server.stdout.readline(), log.read_text()
                yield
            finally:
                server.terminate()
        assert server.returncode == 0, log.read_text()
        assert "Traceback" not in log.read_text(), log.read_text()

    def _build_command(self, args: tuple[object, ...]) -> list[str]:
        return [str(self.venv / "bin" / "tallystick"), *map(str, args)]
