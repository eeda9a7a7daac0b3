"""Searches copied files for known values, to show what a thief could read.

Each value is searched for as raw bytes and as hex, in file contents and file names. An empty result
proves little on its own, so the demo also runs the search on a decrypted copy, where it must find
everything.
"""

from collections.abc import Iterable
from pathlib import Path

from tallystick.node.maintenance.segment_files import open_segment
from tallystick.node.storage.key_sources import open_keys

BYTES_MIN = 6
"""Shorter values would appear by chance in a few megabytes of random data."""


def readable(folder: Path, needles: Iterable[bytes]) -> set[bytes]:
    """Return the `needles` that occur in any file under `folder`."""
    wanted = {each for each in needles if len(each) >= BYTES_MIN}
    found: set[bytes] = set()
    for path in folder.rglob("*"):
        if path.is_file():
            data = path.read_bytes() + path.name.encode()
            for each in wanted - found:
                forms = (each, each.hex().encode(), each.hex().upper().encode())
                if any(form in data for form in forms):
                    found.add(each)
    return found


def unseal(backup: Path, key: Path, to: Path) -> None:
    """Decrypt a backup's segments with its key and write the plaintext to the directory `to`."""
    to.mkdir()
    keys = open_keys([f"file:{key}"], Path())
    for path in backup.glob("*.seg"):
        (to / path.name).write_bytes(open_segment(path, path.read_bytes(), keys))
