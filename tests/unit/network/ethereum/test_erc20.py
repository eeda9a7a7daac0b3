"""Tests that the ERC-20 encoding matches eth-abi and that addresses are formatted as in
eth-utils.
"""

import pytest
from eth_abi import decode, encode
from eth_utils import function_signature_to_4byte_selector, to_checksum_address

from tallystick.network.ethereum import erc20, hex_encoding
from tallystick.network.ethereum.errors import RpcError
from tests.books.ledgers import make_test_genesis

ALICE, BOB = bytes(range(20)), b"\xbb" * 20


def test_asset_contract_address_is_stable() -> None:
    assert (
        erc20.derive_contract_address(bytes(32), "USD").hex()
        == "070b6860be62629054a80d8e9067ae609e7d3572"
    )
    assets = erc20.AssetRegistry(make_test_genesis())
    assert list(assets.codes.values()) == ["CHF", "EUR", "JPY", "USD"]
    assert assets.codes[assets.contract_address("JPY")] == "JPY"


def test_addresses_use_eip_55_checksum() -> None:
    for number in range(50):
        account = hex_encoding.encode_data(
            number.to_bytes(20)
            if number < 3
            else erc20.derive_contract_address(bytes(32), f"A{number}")
        )
        assert hex_encoding.format_address(bytes.fromhex(account[2:])) == to_checksum_address(
            account
        )


def test_function_selectors_match_solidity() -> None:
    for function in erc20.Function:
        types = ",".join(kind for _, kind in function.arguments)
        selector = function_signature_to_4byte_selector(f"{function.value[0]}({types})")
        call = erc20.decode_call(selector + encode(["address"] * 2 + ["uint256"], [ALICE, BOB, 7]))
        assert call.function is function


def test_transfer_encoding_matches_eth_abi() -> None:
    packed = erc20.encode_transfer_call(BOB, 2**64 - 1)
    assert packed[4:] == encode(["address", "uint256"], [BOB, 2**64 - 1])
    call = erc20.decode_call(packed)
    assert (call.function, call.addresses, call.value) == (
        erc20.Function.TRANSFER,
        (BOB,),
        2**64 - 1,
    )


@pytest.mark.parametrize("text", ["", "USD", "x" * 32, "x" * 33, "Grüße"])
def test_strings_and_revert_reasons_match_eth_abi(text: str) -> None:
    assert erc20.encode_string(text) == encode(["string"], [text])
    error = erc20.revert_error(text)
    assert error.data is not None
    assert error.data[:10] == "0x08c379a0"
    assert decode(["string"], bytes.fromhex(error.data[10:])) == (text,)


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"\x01\x02\x03\x04",
        erc20.encode_transfer_call(BOB, 1)[:-1],
        erc20.encode_transfer_call(b"\x01" + BOB, 1),
    ],
    ids=["empty", "unknown", "cut short", "an address of 21 bytes"],
)
def test_invalid_calldata_gives_clear_error(content: bytes) -> None:
    with pytest.raises(RpcError, match=r"function|requires|longer than"):
        erc20.decode_call(content)
