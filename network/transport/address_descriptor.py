"""The address descriptor, in which a validator tells the others where it can be reached.

The validator signs it with its TLS key. The ledger lists that key, it survives a rotation of the
vote key, and it is retired together with the machine. `node.peer_directory` decides whose
descriptors count.
"""

from typing import Annotated, Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec import Meta, Struct, structs

from tallystick.common.address import HOST_PATTERN
from tallystick.network.transport.tls import Identity, load_signing_key, spki_hash
from tallystick.network.wire.blocks import U64
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.membership import MemberId, Name

_TAG: Final = Tag(b"tallystick/address-descriptor")

Port = Annotated[int, Meta(ge=1, lt=2**16)]


class AddressDescriptor(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A validator's certificate and advertised address."""

    node: MemberId
    name: Name
    made_ms: U64
    """The creation time. A newer descriptor supersedes the key's older ones."""
    certificate: Annotated[bytes, Meta(max_length=4_096)]
    """The DER certificate that the validator presents to its peers."""
    host: Annotated[str, Meta(pattern=HOST_PATTERN)]
    peer_port: Port
    api_port: Port
    signature: Annotated[bytes, Meta(max_length=160)] = b""

    @property
    def key_hash(self) -> bytes:
        """The hash of the certificate's key, or an empty string if it cannot be read."""
        try:
            return spki_hash(self.certificate)
        except (ValueError, UnsupportedAlgorithm, x509.InvalidVersion):
            return b""

    def is_signed_for(self, genesis_hash: bytes) -> bool:
        """Return whether the certificate's key has signed this descriptor for that network."""
        try:
            key = x509.load_der_x509_certificate(self.certificate).public_key()
            if not isinstance(key, ec.EllipticCurvePublicKey):
                return False
            key.verify(self.signature, _digest(self, genesis_hash), ec.ECDSA(SHA256()))
        except (ValueError, UnsupportedAlgorithm, x509.InvalidVersion, InvalidSignature):
            return False
        return self.name.isprintable()


DESCRIPTORS: Final[Codec[tuple[AddressDescriptor, ...]]] = Codec(
    Annotated[tuple[AddressDescriptor, ...], Meta(max_length=256)],  # type: ignore[arg-type]
    bytes_max=1024 * 1024,
)


def sign_descriptor(
    descriptor: AddressDescriptor, identity: Identity, genesis_hash: bytes
) -> AddressDescriptor:
    key = load_signing_key(identity)
    certificate = x509.load_pem_x509_certificate(identity.certificate.read_bytes())
    descriptor = structs.replace(descriptor, certificate=certificate.public_bytes(Encoding.DER))
    signature = key.sign(_digest(descriptor, genesis_hash), ec.ECDSA(SHA256()))
    return structs.replace(descriptor, signature=signature)


def _digest(descriptor: AddressDescriptor, genesis_hash: bytes) -> bytes:
    unsigned = structs.replace(descriptor, signature=b"")
    return _TAG.hash(genesis_hash + DESCRIPTORS.encode((unsigned,)))
