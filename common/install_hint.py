"""Builds the pip command that installs missing optional dependencies.

The name `tallystick` is not registered on PyPI, so the command always includes the source: the URL
that the package was installed from (PEP 610), or a placeholder.
"""

from typing import Any, Final

PLACEHOLDER_URL: Final = "git+https://HOST/PATH/tallystick.git"
"""The placeholder repository URL, as shown in README.md."""


def pip_install_command(*extras: str) -> str:
    requirement = f"tallystick[{','.join(extras)}]"
    return f'pip install "{requirement} @ {_find_install_source()}"'


def _find_install_source() -> str:
    """Return the URL that this package was installed from, or a placeholder if it is unknown."""
    import json  # imported lazily to keep startup fast
    from importlib import metadata

    try:
        direct_url: dict[str, Any] = json.loads(
            metadata.distribution("tallystick").read_text("direct_url.json") or "{}"
        )
    except (metadata.PackageNotFoundError, OSError, ValueError):
        return PLACEHOLDER_URL
    url = direct_url.get("url")
    vcs_info = direct_url.get("vcs_info")
    if not isinstance(url, str) or not url.isprintable() or '"' in url:
        return PLACEHOLDER_URL
    if not isinstance(vcs_info, dict):
        return url
    # pip 23.2 refuses `NAME @ git+file:///PATH`, which has no host.
    url = url.replace("file:///", "file://localhost/", 1)
    revision = vcs_info.get("requested_revision")
    revision_suffix = f"@{revision}" if revision else ""
    return f"{vcs_info.get('vcs', 'git')}+{url}{revision_suffix}"
