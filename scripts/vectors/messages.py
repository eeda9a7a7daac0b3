"""Test vectors for the exchange between two ISO 20022 gateways: the gateway descriptor, the
envelope's binding, the receiver's signed acknowledgement, and a payment's commitment to its
message.
"""

from hashlib import sha256
from typing import Any

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from msgspec.structs import replace

from tallystick.network.iso20022.message_commitment import message_root
from tallystick.services.iso.interbank.envelope import acknowledgement_digest, hpke_info
from tallystick.services.iso.interbank.gateway_descriptor import Card, card_digest, card_to_bytes
from vectors.examples import CREATED_MS, Network, vote_key, witness_of

BANK_A_SECRETS = (2, 9)
"""The `spend_key` arguments for the keys of bank A's root account."""


def message_vectors(network: Network) -> dict[str, Any]:
    """Return the vectors for a payment message that bank B sends to bank A."""
    sealing = X25519PrivateKey.from_private_bytes(b"\x20" * 32).public_key().public_bytes_raw()
    signing = vote_key(0x21).public_key().public_bytes_raw()
    bare = Card(
        "tallystick/hub-card",
        1,
        network.chain,
        2,
        CREATED_MS,
        "https://iso.bank-a.example:7691",
        sha256(b"a certificate's SubjectPublicKeyInfo").digest(),
        sealing,
        signing,
    )
    digest = card_digest(network.digester, bare)
    signatures = tuple(witness_of(each, digest).signature for each in BANK_A_SECRETS)
    card = replace(bare, signatures=signatures)
    salt, content_hash = bytes(range(32)), sha256(b"<Document>...</Document>").digest()
    root = message_root(salt, content_hash)
    payment = b"\x07" * 32
    return {
        "card": {"file": card_to_bytes(card).decode(), "digest": digest},
        "salt": salt,
        "content_hash": content_hash,
        "root": root,
        "payment": payment,
        "bound_to": hpke_info(network.chain, 3, 2, sealing),
        "promise": acknowledgement_digest(network.chain, 3, 2, payment, root, CREATED_MS),
    }
