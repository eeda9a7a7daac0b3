"""A backup's `manifest.json`, which records the network, the height, its quorum certificate and the
hash of every file.

The manifest is written last, so a folder without one is not a backup. Its encoding is canonical
(fixed field order, two-space indentation), and a digest over the other fields detects changes. The
digest is not a signature: anyone with write access can produce a manifest. They cannot forge the
quorum certificate, which `restore` checks last.
"""

from pathlib import Path
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta, Struct

from tallystick.common.errors import OperationalError
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.errors import Refused

MANIFEST: Final = "manifest.json"
GENESIS: Final = "genesis.json"
SERIES_LABEL: Final = "series.json"
"""Identifies a rotated backup's owner. A restore does not need it."""
MANIFEST_BYTES_MAX: Final = 4 * 1024**3
"""Manifest size limit, enough for a 100 TB backup at 170 bytes per 4 MiB segment."""

_DIGEST = Tag(b"tallystick/backup")
CERTIFICATE: Codec[Certificate] = Codec(Certificate, bytes_max=16 * 1024)

Hex32 = Annotated[str, Meta(pattern="^[0-9a-f]{64}$")]
Count = Annotated[int, Meta(ge=0, le=2**63 - 1)]


class BackupFile(Struct, frozen=True, forbid_unknown_fields=True):
    """The manifest entry for one file of a backup."""

    name: str
    bytes: Count
    sha256: Hex32
    rows: Count


class Manifest(Struct, frozen=True, forbid_unknown_fields=True):
    """The content of `manifest.json`."""

    format: Literal["tallystick-backup/1"]
    genesis_hash: Hex32
    chain: Count
    height: Count
    """Height of the last final block."""
    link: Hex32
    state_root: Hex32
    time_ms: Count
    """Block time of the last final block."""
    certificate: str
    """The last final block's certificate, as canonical msgpack in hex. Empty at height 0."""
    rows: Count
    files: tuple[BackupFile, ...]
    digest: str = ""
    """Tagged SHA-256 of this document with an empty digest."""


_encoder = msgspec.json.Encoder()
_decoder = msgspec.json.Decoder(Manifest)


def add_digest(manifest: Manifest) -> Manifest:
    """Return the manifest with its digest filled in."""
    without_digest = msgspec.structs.replace(manifest, digest="")
    return msgspec.structs.replace(
        manifest, digest=_DIGEST.hash(_encoder.encode(without_digest)).hex()
    )


def encode_manifest(manifest: Manifest) -> bytes:
    """Return the bytes of `manifest.json`. Raises `OperationalError` if it could not be read."""
    data = msgspec.json.format(_encoder.encode(manifest), indent=2) + b"\n"
    if len(data) > MANIFEST_BYTES_MAX:
        raise OperationalError(
            f"the ledger is too large for a backup: {MANIFEST} would exceed {MANIFEST_BYTES_MAX} "
            "bytes. Prune the ledger first"
        )
    return data


def read_manifest(folder: Path) -> Manifest:
    """Read and validate the manifest of the backup in `folder`. Raises `OperationalError` if it is
    missing, malformed or modified.
    """
    path = folder / MANIFEST
    try:
        size = path.stat().st_size
        if size > MANIFEST_BYTES_MAX:
            raise OperationalError(f"{path} is larger than {MANIFEST_BYTES_MAX} bytes")
        with path.open("rb") as file:
            data = file.read(size)
    except FileNotFoundError:
        raise OperationalError(
            f"{folder} is not a backup: {MANIFEST} is missing. That file is written last, so "
            "the backup may have been interrupted"
        ) from None
    except OSError as error:
        raise OperationalError(f"{path}: {error.strerror}") from None
    try:
        manifest = _decoder.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise OperationalError(f"{path} is not a valid backup manifest: {error}") from None
    if encode_manifest(manifest) != data:
        raise OperationalError(f"{path} was edited: it is not in canonical form")
    if add_digest(manifest) != manifest:
        raise OperationalError(f"{path} was changed: its digest does not match its contents")
    _check_files(path, manifest)
    return manifest


def decode_certificate(manifest: Manifest) -> Certificate | None:
    """Return the quorum certificate of the backup's last final block, or None at height 0."""
    if not manifest.certificate:
        return None
    try:
        return CERTIFICATE.decode(bytes.fromhex(manifest.certificate))
    except (Refused, ValueError) as error:
        raise OperationalError(
            f"cannot decode the quorum certificate in {MANIFEST}: {error}"
        ) from None


def _check_files(path: Path, manifest: Manifest) -> None:
    names = [file.name for file in manifest.files]
    segments = [f"rows-{number:06}.seg" for number in range(len(names) - 1)]
    if names != [GENESIS, *segments]:
        raise OperationalError(f"{path} has an invalid list of backup files")
    if sum(file.rows for file in manifest.files) != manifest.rows:
        raise OperationalError(f"{path}: the row counts of the files do not add up to the total")
