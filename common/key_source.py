"""Says where a signing key is kept: in a file, in a PKCS#11 token, or behind a command."""

from dataclasses import dataclass
from pathlib import Path
from typing import Final, TypeAlias

PKCS11: Final = "pkcs11:"
COMMAND: Final = "command:"


@dataclass(frozen=True, slots=True)
class ExternalKey:
    """A reference to a private key that never enters this process."""

    uri: str
    """The `pkcs11:` URI or the `command:` line."""
    folder: Path = Path()
    """The folder against which relative paths in `uri` are resolved."""

    @property
    def is_in_token(self) -> bool:
        return self.uri.startswith(PKCS11)

    def __str__(self) -> str:
        """Name the key without the URI's query or the command's arguments, which may be secret."""
        return self.uri.partition("?" if self.is_in_token else " ")[0].partition(";pin-value")[0]


KeySource: TypeAlias = Path | ExternalKey


def parse_key_source(source: str | KeySource, folder: Path = Path()) -> KeySource:
    """Return the external key that `source` names, or else the path of a key file in `folder`."""
    if isinstance(source, ExternalKey):
        return source
    text = str(source).strip()
    for scheme in (PKCS11, COMMAND):
        if text.lower().startswith(scheme):
            return ExternalKey(scheme + text[len(scheme) :].lstrip(), folder)
    return folder / source
