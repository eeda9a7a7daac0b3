"""Tests that hash published EIP-712 messages with the same compiler that hashes transactions."""

import json
from operator import itemgetter
from pathlib import Path
from typing import Any

import pytest

from tallystick.network.wire.eip712 import build_struct_hasher, encode_type, keccak

NOT_COMPILED = {
    "valid_eip712_example_ethers_does_not_accept_recursive_custom_types": "a type that contains itself",
    "valid_nested_structs_ethers_does_not_accept_recursive_custom_type_arrays": "a type that contains itself",
    "valid_null_value_for_custom_type_ethers_requires_non_null": "an absent struct",
}
"""Cases with features that no transaction type uses. A wallet falls back to eth-account for such
messages.
"""

Types = dict[str, list[tuple[str, str]]]


def parse_types(message: dict[str, Any]) -> Types:
    types = {
        name: [(field["type"], field["name"]) for field in fields]
        for name, fields in message["types"].items()
    }
    if "EIP712Domain" not in types:
        domain_types = {
            "name": "string",
            "version": "string",
            "chainId": "uint256",
            "verifyingContract": "address",
        }
        types["EIP712Domain"] = [
            (domain_types[name], name) for name in domain_types if name in message["domain"]
        ]
    return types


def find_primary_type(message: dict[str, Any], types: Types) -> str:
    """Return `primaryType` if present, or else the type that no other type references."""
    if declared := message.get("primaryType"):
        return str(declared)
    referenced = {kind.partition("[")[0] for fields in types.values() for kind, _ in fields}
    (primary,) = set(types) - referenced - {"EIP712Domain"}
    return primary


def decode_values(value: Any, kind: str, types: Types) -> Any:
    """Convert JSON strings to the bytes that they encode."""
    if kind.endswith("]"):
        return [decode_values(item, kind[: kind.rindex("[")], types) for item in value]
    if kind in types:
        return {name: decode_values(value[name], inner, types) for inner, name in types[kind]}
    if kind == "address" or kind.startswith("bytes"):
        return bytes.fromhex(value.removeprefix("0x"))
    return value


def hash_struct(primary: str, value: Any, types: Types) -> bytes:
    return build_struct_hasher(primary, types, itemgetter)(decode_values(value, primary, types))


def test_compilable_messages_match_published_digests(
    shared_vectors: Path,
) -> None:
    document = json.loads((shared_vectors / "eip712" / "cases.json").read_text())
    valid = [case for case in document["cases"] if case["kind"] == "valid"]
    assert len(valid) == 11
    checked_count = 0
    for case in valid:
        message, reference = case["message"], case["reference"]
        types = parse_types(message)
        if case["name"] in NOT_COMPILED:
            with pytest.raises((RecursionError, TypeError)):
                hash_struct(find_primary_type(message, types), message["message"], types)
            continue
        separator = hash_struct("EIP712Domain", message["domain"], types)
        struct_hash = hash_struct(find_primary_type(message, types), message["message"], types)
        assert "0x" + separator.hex() == reference["domain_separator"], case["name"]
        assert "0x" + struct_hash.hex() == reference["struct_hash"], case["name"]
        assert "0x" + keccak(b"\x19\x01" + separator + struct_hash).hex() == reference["digest"]
        checked_count += 1
    assert checked_count == len(valid) - len(NOT_COMPILED)


def test_mail_example_matches_standard(shared_vectors: Path) -> None:
    mail = json.loads((shared_vectors / "eip712" / "mail_example.json").read_text())
    types, expected = parse_types(mail), mail["expected"]
    type_string = encode_type("Mail", types)
    assert type_string == expected["encode_type"]
    assert "0x" + keccak(type_string.encode()).hex() == expected["type_hash"]
    separator = hash_struct("EIP712Domain", mail["domain"], types)
    struct_hash = hash_struct("Mail", mail["message"], types)
    assert "0x" + separator.hex() == expected["domain_separator"]
    assert "0x" + struct_hash.hex() == expected["struct_hash"]
    assert "0x" + keccak(b"\x19\x01" + separator + struct_hash).hex() == expected["digest"]
