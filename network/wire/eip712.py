"""EIP-712 typed-data digests for transactions (https://eips.ethereum.org/EIPS/eip-712).

The signed fields of every transaction type come from `eip712_types`. Each field list is
compiled once into a function that packs one buffer and calls Keccak twice. String hashes are
cached, because a ledger has few asset codes. Values must fit their types, which decoding
guarantees.

Signatures are verified in `tallystick.network.wire.keys`. For other applications' typed data, use
eth-account.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, lru_cache
from operator import attrgetter
from struct import Struct
from typing import Any, Final, TypeAlias, cast

from sha3 import keccak_256

from tallystick.common.errors import fail_invariant
from tallystick.network.wire import bounds
from tallystick.network.wire.eip712_types import Field, get_eip712_types
from tallystick.network.wire.hashing import payment_digests, transfer_digests
from tallystick.network.wire.ids import TxDigest
from tallystick.network.wire.text_checks import ascii_lower
from tallystick.network.wire.transactions import (
    Payment,
    Transaction,
    Transfer,
)

Types: TypeAlias = Mapping[str, Sequence[Field]]
Reader: TypeAlias = Callable[..., Callable[[Any], Any]]
"""Makes field accessors: `operator.attrgetter` for objects, `operator.itemgetter` for mappings."""
Encoder: TypeAlias = Callable[[Any], bytes]
"""A function that encodes a value as its 32-byte EIP-712 word."""

BADGE: Final[tuple[Field, ...]] = (
    ("address", "account"),
    ("uint32", "bank"),
    ("string", "name"),
    ("uint64", "untilMs"),
)
"""The signed fields of a payee credential, in which a bank states who owns an account."""

HUB_CARD: Final[tuple[Field, ...]] = (
    ("uint32", "bank"),
    ("uint64", "madeMs"),
    ("string", "url"),
    ("bytes32", "tlsKeyHash"),
    ("bytes32", "sealingKey"),
    ("bytes32", "signingKey"),
)
"""The signed fields of a gateway descriptor: the URL and keys of a bank's ISO 20022 gateway."""

DOMAIN_TYPE: Final[tuple[Field, ...]] = (
    ("string", "name"),
    ("string", "version"),
    ("uint256", "chainId"),
    ("bytes32", "salt"),
)


def keccak(data: bytes) -> bytes:
    """Return the Keccak-256 hash of `data`, with the original (pre-SHA-3) padding."""
    return keccak_256(data).digest()


def encode_type(primary: str, types: Types) -> str:
    """Return the EIP-712 `encodeType` string: the primary type, then referenced structs by name."""
    visited: set[str] = set()
    unvisited = [primary]
    while unvisited:
        name = unvisited.pop()
        if name not in visited:
            visited.add(name)
            base_types = [kind.partition("[")[0] for kind, _ in types[name]]
            unvisited.extend(base_type for base_type in base_types if base_type in types)
    referenced_names = sorted(visited - {primary})
    definitions = []
    for name in (primary, *referenced_names):
        members = ",".join(f"{kind} {field}" for kind, field in types[name])
        definitions.append(f"{name}({members})")
    return "".join(definitions)


_STATIC_FORMATS: Final[dict[str, str]] = {
    "bool": "31x?",
    "address": "12x20s",
    "uint8": "31xB",
    "uint16": "30xH",
    "uint32": "28xI",
    "uint64": "24xQ",
    **{f"bytes{size}": f"{size}s{32 - size}x" for size in range(1, 33)},
}
"""The EIP-712 types that `struct` can pack directly, with their formats."""


def _hash_string(text: str) -> bytes:
    return keccak(text.encode())


_WIDTHS: Final = frozenset(str(bits) for bits in range(8, 257, 8))
"""The valid integer widths in bits, as they appear in type names."""


def _build_encoder(kind: str, types: Types, read: Reader) -> Encoder:
    """Return the function that encodes a value of EIP-712 type `kind` as 32 bytes."""
    if kind.endswith("]"):
        encode_element = _build_encoder(kind[: kind.rindex("[")], types, read)
        return lambda values: keccak(b"".join(map(encode_element, values)))
    if kind == "string":
        return _hash_string
    if kind == "bytes":
        return keccak
    if kind in types:
        return build_struct_hasher(kind, types, read)
    if kind in _STATIC_FORMATS:
        return Struct(">" + _STATIC_FORMATS[kind]).pack
    bit_width = kind.removeprefix("u").removeprefix("int")
    if not kind.startswith(("uint", "int")) or bit_width not in _WIDTHS:
        fail_invariant("unknown EIP-712 type", type=kind)
    signed = kind.startswith("int")
    return lambda value: int(value).to_bytes(32, "big", signed=signed)


def build_struct_hasher(
    primary: str, types: Types, read: Reader, encode_string: Encoder = _hash_string
) -> Encoder:
    """Build the EIP-712 `hashStruct` function for the type `primary`.

    `encode_string` hashes a string and may cache its results. Recursive types and absent structs
    are not supported; no transaction type uses them.
    """
    fields = types[primary]
    formats = ["32s"]  # the type hash
    dynamic_encoders: list[tuple[int, Encoder]] = []
    for position, (kind, _) in enumerate(fields):
        if kind in _STATIC_FORMATS:
            formats.append(_STATIC_FORMATS[kind])
        else:
            formats.append("32s")
            encoder = encode_string if kind == "string" else _build_encoder(kind, types, read)
            dynamic_encoders.append((position, encoder))
    pack = Struct(">" + "".join(formats)).pack
    type_hash = keccak(encode_type(primary, types).encode())
    get_values = read(*(name for _, name in fields))
    has_single_field = len(fields) == 1  # a getter for one field returns the value, not a tuple

    def hash_struct(value: Any) -> bytes:
        values = [get_values(value)] if has_single_field else list(get_values(value))
        for position, encode in dynamic_encoders:
            values[position] = encode(values[position])
        return keccak_256(pack(type_hash, *values)).digest()

    return hash_struct


@dataclass(frozen=True, slots=True)
class Domain:
    """The EIP-712 domain, which binds a signature to one network."""

    chain: int
    """The chain id, derived from the genesis hash by `chain_of`."""
    genesis_hash: bytes

    def values(self) -> dict[str, Any]:
        return {
            "name": "Tallystick",
            "version": "1",
            "chainId": self.chain,
            "salt": self.genesis_hash,
        }

    def separator(self) -> bytes:
        """Return the 32-byte EIP-712 domain separator."""
        encoders = [_build_encoder(kind, {}, attrgetter) for kind, _ in DOMAIN_TYPE]
        packed = [
            encoder(value) for encoder, value in zip(encoders, self.values().values(), strict=True)
        ]
        return keccak(keccak(encode_type("EIP712Domain", _DOMAIN).encode()) + b"".join(packed))


_DOMAIN: Final[Types] = {"EIP712Domain": DOMAIN_TYPE}

_TRANSFER_TYPE_HASH: Final = keccak(encode_type("Transfer", get_eip712_types(Transfer)).encode())
_PAYMENT_TYPE_HASH: Final = keccak(encode_type("Payment", get_eip712_types(Payment)).encode())
"""The EIP-712 type hashes of `Transfer` and `Payment`."""


def _to_snake_case(name: str) -> str:
    return "".join(f"_{ascii_lower(char)}" if ascii_lower(char) != char else char for char in name)


def make_field_getter(*names: str) -> Callable[[Any], Any]:
    """Return a getter for the given camelCase fields of a struct with snake_case fields."""
    return attrgetter(*map(_to_snake_case, names))


_hash_badge: Final = build_struct_hasher("Badge", {"Badge": BADGE}, lambda *_: tuple)
_hash_hub_card: Final = build_struct_hasher("HubCard", {"HubCard": HUB_CARD}, lambda *_: tuple)


_hash_string_cached: Final = lru_cache(maxsize=bounds.ASSET_HASHES_MAX)(_hash_string)


@cache
def _get_struct_hasher(kind: type[Transaction]) -> Encoder:
    """Return a transaction type's cached `hashStruct` function, which all domains share."""
    return build_struct_hasher(
        kind.__name__, get_eip712_types(kind), make_field_getter, _hash_string_cached
    )


class Digester:
    """Computes the EIP-712 digests of transactions for one network. Thread-safe."""

    __slots__ = ("_prefix", "domain")

    def __init__(self, domain: Domain) -> None:
        self.domain = domain
        self._prefix = b"\x19\x01" + domain.separator()

    def digest(self, transaction: Transaction) -> TxDigest:
        """Return the digest that the sender signs: keccak256(0x1901 ‖ domain separator ‖
        hashStruct).
        """
        hashed = _get_struct_hasher(type(transaction))(transaction)
        return TxDigest(keccak_256(self._prefix + hashed).digest())

    def payee_credential_digest(
        self, account: bytes, bank: int, name: str, until_ms: int
    ) -> TxDigest:
        """Return the 32-byte digest that a bank signs to certify the name of an account's owner.

        The signed statement is a payee credential.
        """
        hashed = _hash_badge((account, bank, name, until_ms))
        return TxDigest(keccak_256(self._prefix + hashed).digest())

    def hub_card(
        self,
        bank: int,
        made_ms: int,
        url: str,
        tls_key_hash: bytes,
        sealing_key: bytes,
        signing_key: bytes,
    ) -> TxDigest:
        """Return the 32-byte digest that a bank signs to publish its ISO 20022 gateway's URL and
        keys.
        """
        values = bank, made_ms, url, tls_key_hash, sealing_key, signing_key
        return TxDigest(keccak_256(self._prefix + _hash_hub_card(values)).digest())

    def digest_transfers(self, raws: list[bytes]) -> list[TxDigest | None]:
        """Compute the digests of many encoded payments, three times as fast as calling `digest`.

        The result is None for each input that is not a canonical `Transfer` or `Payment`.
        """
        digests = transfer_digests(raws, _TRANSFER_TYPE_HASH, self._prefix, _hash_string_cached)
        if None in digests:
            fallback_digests = payment_digests(
                raws, _PAYMENT_TYPE_HASH, self._prefix, _hash_string_cached
            )
            digests = [
                digest or fallback
                for digest, fallback in zip(digests, fallback_digests, strict=True)
            ]
        return cast("list[TxDigest | None]", digests)


def build_typed_data(domain: Domain, transaction: Transaction) -> dict[str, Any]:
    """Return a transaction as the `eth_signTypedData_v4` document that wallets and signers display.

    Byte strings remain `bytes`. To produce JSON, encode them as 0x-prefixed hex.
    """
    types = get_eip712_types(type(transaction))
    primary = type(transaction).__name__
    type_definitions = {
        name: [{"name": field, "type": kind} for kind, field in fields]
        for name, fields in types.items()
    }
    domain_type = [{"name": name, "type": kind} for kind, name in DOMAIN_TYPE]
    return {
        "types": {"EIP712Domain": domain_type, **type_definitions},
        "primaryType": primary,
        "domain": domain.values(),
        "message": _struct_to_message(transaction, types[primary], types),
    }


def _struct_to_message(value: Any, fields: Sequence[Field], types: Types) -> dict[str, Any]:
    """Convert a struct, with nested structs and lists, to a dict keyed by EIP-712 field names."""
    message: dict[str, Any] = {}
    for kind, name in fields:
        field_value = getattr(value, _to_snake_case(name))
        base = kind.partition("[")[0]
        if base in types:
            message[name] = [_struct_to_message(item, types[base], types) for item in field_value]
        else:
            message[name] = list(field_value) if isinstance(field_value, tuple) else field_value
    return message
