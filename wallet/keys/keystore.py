"""Reads and writes key files that every Ethereum wallet opens: Web3 secret storage, version 3 (scrypt or PBKDF2,
AES-128-CTR, Keccak MAC).

Decided here: how much work a stranger's file may cause, which is checked *before* any memory is spent, and that
every bad file gives the same error. eth-keyfile makes the files. It takes 0.5 s to import, so usual files are opened without it.
Files have mode 0600, and are overwritten only if the caller says so.
"""

import contextlib
import os
import sys
import unicodedata
from collections.abc import Mapping
from pathlib import Path
from types import ModuleType
from typing import Any, Final

import msgspec

from tallystick.common.atomic_files import sync_folder
from tallystick.network.proofs.payment_details import kind_of
from tallystick.wallet.errors import BadKeystore, NoRights
from tallystick.wallet.keys import keystore_v1
from tallystick.wallet.tabular.text_encoding import utf8_of

FILE_BYTES_MAX: Final = 64 * 1024
"""A keystore has about 500 bytes."""

OPENINGS_MAX: Final = 64
"""Opening brackets and braces in a file; a keystore has 4. This limits the nesting, which no typed decoder does
here."""

SCRYPT_MEMORY_BYTES_MAX: Final = 512 * 1024 * 1024
"""Limit for 128·N·r; the common N = 262,144, r = 8 needs 256 MiB."""

SCRYPT_WORK_MAX: Final = 2**24
"""Limit for N·r·p; the common file has 2**21 and takes 1 s, this much takes about 8 s."""

PBKDF2_ROUNDS_MAX: Final = 10_000_000
"""The common file has 262,144 to 1,000,000 rounds; this many take about 5 s."""

SALT_BYTES_MAX: Final = 1_024
CIPHERTEXT_BYTES: Final = 32
"""Longest ciphertext. It may be shorter, since some programs leave out a key's leading zeros."""
PASSWORD_BYTES_MAX: Final = 1_024

SCRYPT_N: Final = 2**18
SCRYPT_N_FAST: Final = 2**12
"""For tests and demonstrations: 4 MiB and a few milliseconds; the file is then only as safe as its password."""

_FORMS: Final = ("NFC", "NFD", "NFKC", "NFKD")
"""Unicode has several forms for one text: an umlaut is one character or two, a space may be a non-breaking one."""

_HEX_HINT = "bytes.fromhex(…) makes bytes of hex; `LocalSigner.from_keystore` opens a key file."
_SENTENCE = (
    "The keystore cannot be opened: wrong password, or not an unchanged keystore of version 3."
)


def encrypt(private_key: bytes, password: str, fast: bool = False) -> dict[str, Any]:
    """Return a keystore document with the 32-byte `private_key`. `fast` makes passwords cheap to guess, and is for
    tests."""
    check_private_key(private_key)
    secret = _password_bytes(password)
    rounds = SCRYPT_N_FAST if fast else SCRYPT_N
    document: dict[str, Any] = _library().create_keyfile_json(
        private_key, secret, 3, "scrypt", rounds
    )
    return document


def decrypt(document: Mapping[str, Any], password: str) -> bytes:
    """Return the 32-byte private key. Raises `BadKeystore`, always with the same sentence, if the file or password is
    wrong.

    A password with letters other than a to z has several Unicode forms, and systems differ in which one they type.
    Each is tried, within the bounds of one keystore's work.
    """
    forms = password_forms(password)
    try:
        checked = _checked(document)
    except (KeyError, TypeError, ValueError, AttributeError, RecursionError):
        raise BadKeystore(_SENTENCE) from None
    for secret in forms[: _tries(checked["crypto"]["kdfparams"])]:
        try:
            opened = _opened(checked, secret)
        except Exception:  # noqa: BLE001, S112  # eth-keyfile raises many types; each means the same here
            continue
        private_key = opened.rjust(32, b"\0")  # geth of 2016 left out leading zeros
        # The MAC does not cover the IV: with a changed IV the file gives another key, and only the address shows it.
        with contextlib.suppress(BadKeystore):
            check_private_key(private_key)
            if address_of(document) in ("", address_of_key(private_key)):
                return private_key
    raise BadKeystore(_SENTENCE)


def password_forms(password: str) -> list[bytes]:
    """Return the forms of a password to try: as it is, then without the mark and line end that a file adds, then as
    other systems type or save the same letters."""
    if not isinstance(password, str):
        raise BadKeystore(f"A password is text, not {kind_of(password)}.", hint="Decode the bytes.")
    as_it_is = _password_bytes(password)
    bare = password.removeprefix("\ufeff").rstrip("\r\n")
    others = (unicodedata.normalize(form, bare).encode() for form in _FORMS)
    return list(dict.fromkeys((as_it_is, bare.encode(), *others)))


def _tries(kdfparams: Mapping[str, Any]) -> int:
    """Return how many forms of a password may be tried: together they may cost as much work as one keystore."""
    if "c" in kdfparams:
        return PBKDF2_ROUNDS_MAX // int(kdfparams["c"])
    return SCRYPT_WORK_MAX // int(kdfparams["n"] * kdfparams["r"] * kdfparams["p"])


def check_private_key(private_key: bytes) -> None:
    """Raise `BadKeystore` unless these are 32 bytes that form a secp256k1 private key (neither zero nor beyond the
    order)."""
    from coincurve import PrivateKey

    if not isinstance(private_key, bytes):
        raise BadKeystore(f"A private key is 32 bytes, not {kind_of(private_key)}.", hint=_HEX_HINT)
    if len(private_key) != 32:
        raise BadKeystore("A private key has 32 bytes.")
    try:
        PrivateKey(private_key)
    except ValueError:
        raise BadKeystore("These 32 bytes are not a private key of secp256k1.") from None


def save(path: Path, document: Mapping[str, Any], *, force: bool = False) -> None:
    """Write a keystore (mode 0600), completely or not at all. Raises `FileExistsError` if the file exists, unless
    `force`."""
    content = msgspec.json.format(msgspec.json.encode(document), indent=2) + b"\n"
    write_private(path, content, force=force)


def write_private(path: Path, content: bytes, *, force: bool = False) -> None:
    """Write a file that only its owner may read, completely or not at all. Raises `FileExistsError` if it exists,
    unless `force`."""
    try:
        _write_private(path, content, force)
    except PermissionError as error:
        raise NoRights(f"{path} cannot be written: {error.strerror or error}") from None


def _write_private(path: Path, content: bytes, force: bool) -> None:
    beside = path.with_name(f".{path.name}.{os.getpid()}.new")
    descriptor = os.open(beside, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        if force:
            beside.replace(path)
        else:
            os.link(beside, path)  # fails if the name exists, even since a moment ago
    finally:
        beside.unlink(missing_ok=True)
    sync_folder(path.parent)


def load(path: Path) -> dict[str, Any]:
    """Return the document in a file, still encrypted. Raises `BadKeystore` if it is not one JSON object of
    reasonable size."""
    try:
        with path.open("rb") as file:
            content = file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise BadKeystore(
            f"{path}: {error.strerror or error}", hint="Check the path and its permissions."
        ) from None
    openings = content.count(b"[") + content.count(b"{")
    if len(content) > FILE_BYTES_MAX or openings > OPENINGS_MAX:
        raise BadKeystore(_SENTENCE)
    try:
        return msgspec.json.decode(utf8_of(content), type=dict[str, Any])
    except (msgspec.DecodeError, RecursionError, UnicodeDecodeError):
        raise BadKeystore(_SENTENCE) from None


def address_of_key(private_key: bytes) -> str:
    """Return the Ethereum address of a private key: 40 hex digits, the last 20 bytes of the public point's Keccak
    hash."""
    from coincurve import PublicKey
    from sha3 import keccak_256

    point: bytes = PublicKey.from_secret(private_key).format(compressed=False)
    digest: bytes = keccak_256(point[1:]).digest()
    return digest[-20:].hex()


def address_of(document: Mapping[str, Any]) -> str:
    """Return the Ethereum address that the file states, for display; empty if it states none."""
    address = document.get("address")
    return (
        address.lower().removeprefix("0x")
        if isinstance(address, str) and len(address) <= 42
        else ""
    )


def _opened(checked: dict[str, Any], secret: bytes) -> bytes:
    """Return the private key in a checked document, or raise for a wrong password. OpenSSL derives no keys with a large N and a small r,
    as some old files have them: eth-keyfile opens these."""
    crypto = checked["crypto"]
    if checked["version"] == 1:
        return keystore_v1.opened(crypto, secret)
    params = crypto["kdfparams"]
    if crypto["kdf"] == "scrypt" and params["n"].bit_length() > 16 * params["r"]:
        return bytes(_library().decode_keyfile_json(checked, secret))
    from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
    from sha3 import keccak_256

    ciphertext, derived = (
        bytes.fromhex(crypto["ciphertext"]),
        keystore_v1.derived(crypto, secret),
    )
    if keccak_256(derived[16:] + ciphertext).hexdigest() != crypto["mac"]:
        raise ValueError("mac")
    counter = modes.CTR(bytes.fromhex(crypto["cipherparams"]["iv"]))
    decryptor = Cipher(algorithms.AES(derived[:16]), counter).decryptor()
    return decryptor.update(ciphertext) + decryptor.finalize()


def _library() -> ModuleType:
    """Import eth-keyfile when it is first needed, and return it, without a side effect of that import on the process.

    Its dependency py_ecc raises Python's recursion limit to 100,000. A decoder that follows nested brackets would
    then overrun the C stack before the limit stops it.
    """
    limit = sys.getrecursionlimit()
    from eth_keyfile import keyfile

    sys.setrecursionlimit(limit)
    return keyfile


def _password_bytes(password: str) -> bytes:
    try:
        secret = password.encode()
    except UnicodeEncodeError:
        raise BadKeystore("The password is not text.") from None
    if len(secret) > PASSWORD_BYTES_MAX:
        raise BadKeystore(f"A password has at most {PASSWORD_BYTES_MAX} bytes.")
    return secret


def _checked(document: Mapping[str, Any]) -> dict[str, Any]:
    """Return the document in the one spelling that eth-keyfile reads, after checking every bound.

    Old tools wrote `Crypto`, put `version` inside it, or wrote short or odd IVs.
    """
    outer = {str(name).lower(): value for name, value in document.items()}
    crypto = {str(name).lower(): value for name, value in outer["crypto"].items()}
    version = outer.get("version", crypto.get("version"))
    if isinstance(version, bool) or version not in (1, "1", 3, "3"):
        raise ValueError("version")
    first = int(version) == 1
    cipher = "aes-128-cbc" if first else "aes-128-ctr"
    if crypto["cipher"] != cipher:
        raise ValueError("cipher")
    ciphertext = _hex(
        crypto["ciphertext"], keystore_v1.CIPHERTEXT_BYTES if first else CIPHERTEXT_BYTES
    )
    if not ciphertext or len(_hex(crypto["mac"], 32)) != 32:
        raise ValueError("length")
    params = {str(name).lower(): value for name, value in crypto["kdfparams"].items()}
    iv = _hex(crypto["cipherparams"]["iv"], 16)
    return {
        "version": int(version),
        "crypto": {
            "cipher": cipher,
            "cipherparams": {"iv": iv.rjust(16, b"\0").hex()},
            "ciphertext": ciphertext.hex(),
            "mac": _hex(crypto["mac"], 32).hex(),
            "kdf": crypto["kdf"],
            "kdfparams": _checked_kdf(crypto["kdf"], params),
        },
    }


def _checked_kdf(kdf: object, params: Mapping[str, Any]) -> dict[str, Any]:
    salt = _hex(params["salt"], SALT_BYTES_MAX).hex()
    if _integer(params["dklen"], 32, 32) != 32:
        raise ValueError("dklen")
    if kdf == "scrypt":
        n = _integer(params["n"], 2, SCRYPT_MEMORY_BYTES_MAX)
        r = _integer(params["r"], 1, SCRYPT_MEMORY_BYTES_MAX)
        p = _integer(params["p"], 1, SCRYPT_WORK_MAX)
        if n & (n - 1) or 128 * n * r > SCRYPT_MEMORY_BYTES_MAX or n * r * p > SCRYPT_WORK_MAX:
            raise ValueError("scrypt")
        return {"dklen": 32, "n": n, "r": r, "p": p, "salt": salt}
    if kdf == "pbkdf2" and params["prf"] == "hmac-sha256":
        rounds = _integer(params["c"], 1, PBKDF2_ROUNDS_MAX)
        return {"dklen": 32, "c": rounds, "prf": "hmac-sha256", "salt": salt}
    raise ValueError("kdf")


def _integer(value: object, low: int, high: int) -> int:
    if isinstance(value, bool) or not isinstance(value, int) or not low <= value <= high:
        raise ValueError("integer")
    return value


def _hex(value: object, bytes_max: int) -> bytes:
    if not isinstance(value, str):
        raise TypeError("hex")
    bare = value.removeprefix("0x")
    if len(bare) > 2 * bytes_max:
        raise ValueError("hex")
    return bytes.fromhex("0" + bare if len(bare) % 2 else bare)
