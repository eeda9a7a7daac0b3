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
from tallystick.services.iso.interbank.gateway_descriptor import (
    GatewayDescriptor,
    descriptor_digest,
    encode_descriptor,
)
from vectors.examples import CREATED_MS, ExampleNetwork, make_vote_key, sign_digest

BANK_A_SECRETS = (2, 9)
"""The `spend_key` arguments for the keys of bank A's root account."""


def build_message_vectors(network: ExampleNetwork) -> dict[str, Any]:
    """Return the vectors for a payment message that bank B sends to bank A."""
    encryption_key = (
        X25519PrivateKey.from_private_bytes(b"\x20" * 32).public_key().public_bytes_raw()
    )
    signing_key = make_vote_key(0x21).public_key().public_bytes_raw()
    unsigned_card = GatewayDescriptor(
        "tallystick/hub-card",
        1,
        network.chain,
        2,
        CREATED_MS,
        "https://iso.bank-a.example:7691",
        sha256(b"a certificate's SubjectPublicKeyInfo").digest(),
        encryption_key,
        signing_key,
    )
    digest = descriptor_digest(network.digester, unsigned_card)
    signatures = tuple(sign_digest(secret, digest).signature for secret in BANK_A_SECRETS)
    card = replace(unsigned_card, signatures=signatures)
    salt = bytes(range(32))
    content_hash = sha256(b"<Document>...</Document>").digest()
    root = message_root(salt, content_hash)
    payment_digest = b"\x07" * 32
    return {
        "card": {"file": encode_descriptor(card).decode(), "digest": digest},
        "salt": salt,
        "content_hash": content_hash,
        "root": root,
        "payment": payment_digest,
        "bound_to": hpke_info(network.chain, 3, 2, encryption_key),
        "promise": acknowledgement_digest(network.chain, 3, 2, payment_digest, root, CREATED_MS),
    }
