"""Decrypts version 1 keystores, which geth wrote in 2014 and 2015. They use AES-128-CBC with the
Keccak hash of the derived key.

The `keystore` module validates the parameters first and maps every failure to one error.
"""

import hashlib
from collections.abc import Mapping
from typing import Any, Final

CIPHERTEXT_BYTES: Final = 48
"""A 32-byte key plus one block of padding."""


def decrypt_private_key(crypto: Mapping[str, Any], secret: bytes) -> bytes:
    """Decrypt and return the private key. Raise `ValueError` if the password is wrong.

    `crypto` must already be validated, with byte fields in hex.
    """
    from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
    from cryptography.hazmat.primitives.padding import PKCS7
    from sha3 import keccak_256

    ciphertext = bytes.fromhex(crypto["ciphertext"])
    derived_key = derive_key(crypto, secret)
    if keccak_256(derived_key[16:] + ciphertext).hexdigest() != crypto["mac"]:
        raise ValueError("mac")
    aes_key: bytes = keccak_256(derived_key[:16]).digest()[:16]
    iv = bytes.fromhex(crypto["cipherparams"]["iv"])
    decryptor = Cipher(algorithms.AES(aes_key), modes.CBC(iv)).decryptor()
    padded_key = decryptor.update(ciphertext) + decryptor.finalize()
    unpadder = PKCS7(128).unpadder()
    return unpadder.update(padded_key) + unpadder.finalize()


def derive_key(crypto: Mapping[str, Any], secret: bytes) -> bytes:
    """Derive a 32-byte key from the password with scrypt or PBKDF2, for any keystore version."""
    params = crypto["kdfparams"]
    salt = bytes.fromhex(params["salt"])
    if crypto["kdf"] == "pbkdf2":
        return hashlib.pbkdf2_hmac("sha256", secret, salt, params["c"], 32)
    n, r, p = params["n"], params["r"], params["p"]
    memory = 128 * r * (n + p + 2)
    return hashlib.scrypt(secret, salt=salt, n=n, r=r, p=p, dklen=32, maxmem=memory)
