"""Returns the release that runs, for status and API descriptions."""

from importlib.metadata import PackageNotFoundError, version


def release() -> str:
    """Return the version from the package's metadata; "0" in a source folder that was never installed."""
    try:
        return version("tallystick")
    except PackageNotFoundError:
        return "0"
