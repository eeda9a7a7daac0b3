"""The running Tallystick version, for status responses and OpenAPI documents."""

from importlib.metadata import PackageNotFoundError, version


def installed_version() -> str:
    """Return the installed package version, or "0" in a source tree that is not installed."""
    try:
        return version("tallystick")
    except PackageNotFoundError:
        return "0"
