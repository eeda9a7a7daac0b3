"""Says where a signing key is kept: in a file, in a PKCS#11 token, or behind a command."""

import re
from pathlib import Path
from typing import Final, NamedTuple, TypeAlias

PKCS11: Final = "pkcs11:"
COMMAND: Final = "command:"
_ESCAPED_SLASH: Final = "\0"
"""Stands for a slash inside a `Path`. No argument or environment variable can contain it."""


class ExternalKey(NamedTuple):
    """A reference to a private key that never enters this process."""

    uri: str
    """The `pkcs11:` URI or the `command:` line."""
    folder: Path = Path()
    """The folder against which relative paths in `uri` are resolved."""

    @property
    def is_pkcs11(self) -> bool:
        return self.uri.startswith(PKCS11)

    def __str__(self) -> str:
        """Name the key without what may be secret: the URI's query and PIN, or the command's
        arguments and the value of a variable that precedes it.
        """
        secret_start = r"\?|[;&]?pin-value" if self.is_pkcs11 else r"[\s=]"
        return re.split(secret_start, self.uri, maxsplit=1, flags=re.IGNORECASE)[0]

    def __repr__(self) -> str:
        return f"ExternalKey({str(self)!r})"


KeySource: TypeAlias = Path | ExternalKey


def parse_key_argument(text: str) -> Path:
    """Convert a command's argument to a `Path`, from which `parse_key_source` gets the key.

    A URI's slashes are escaped, because `Path` would turn `https://` into `https:/`.
    """
    is_external = isinstance(parse_key_source(text), ExternalKey)
    return Path(text.replace("/", _ESCAPED_SLASH) if is_external else text)


def parse_key_source(source: str | KeySource, folder: Path = Path()) -> KeySource:
    """Return the external key that `source` names, or else the path of a key file in `folder`."""
    if isinstance(source, ExternalKey):
        return source
    text = str(source).replace(_ESCAPED_SLASH, "/").strip()
    for scheme in (PKCS11, COMMAND):
        if text.lower().startswith(scheme):
            return ExternalKey(scheme + text[len(scheme) :].lstrip(), folder)
    return folder / source
