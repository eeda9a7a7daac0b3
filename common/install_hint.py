"""Builds the pip command that installs missing optional dependencies.

The name `tallystick` is not registered on PyPI, so the command always includes the source: the URL
that the package was installed from (PEP 610), or a placeholder.
"""

from typing import Any, Final

UNKNOWN: Final = "git+https://HOST/PATH/tallystick.git"
"""The placeholder repository URL, as shown in README.md."""


def pip_install(*extras: str) -> str:
    """Return the pip command that installs the given extras of this package."""
    wanted = f"tallystick[{','.join(extras)}]"
    return f'pip install "{wanted} @ {_source()}"'


def _source() -> str:
    import json  # imported lazily to keep startup fast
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
