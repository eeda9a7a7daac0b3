"""The command that installs a part of this package which is not there.

The name `tallystick` belongs to nobody on PyPI, so every command names where the package comes from: the address from which it was installed
here (PEP 610), or the place for it.
"""

from typing import Any, Final

UNKNOWN: Final = "git+https://HOST/PATH/tallystick.git"
"""Where somebody's copy of the repository lies, as README.md writes it."""


def pip_install(*extras: str) -> str:
    """Return the command for these extras of pyproject.toml."""
    wanted = f"tallystick[{','.join(extras)}]"
    return f'pip install "{wanted} @ {_source()}"'


def _source() -> str:
    import json  # only whoever lacks something waits for these
    from importlib import metadata

    try:
        found: dict[str, Any] = json.loads(
            metadata.distribution("tallystick").read_text("direct_url.json") or "{}"
        )
    except (metadata.PackageNotFoundError, OSError, ValueError):
        return UNKNOWN
    address, repository = found.get("url"), found.get("vcs_info")
    if not isinstance(address, str) or not address.isprintable() or '"' in address:
        return UNKNOWN
    if not isinstance(repository, dict):
        return address
    # pip 23.2 refuses `NAME @ git+file:///PATH`, which has no host.
    address = address.replace("file:///", "file://localhost/", 1)
    revision = repository.get("requested_revision")
    return f"{repository.get('vcs', 'git')}+{address}{f'@{revision}' if revision else ''}"
