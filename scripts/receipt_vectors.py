"""Generates `tests/vectors/receipts.json`: receipts with their expected verification results, for
testing other verifier implementations.

Run `.venv/bin/python scripts/receipt_vectors.py` after an intentional format change. This module
adds the malformed files and selects the valid receipts in which every byte is flipped in turn. The
expected results come from the Python verifier, and generation fails if an example does not fail at
its intended step. `docs/reference/wire-formats.md`, section 9, describes the file.
"""

import sys
from collections.abc import Iterator
from itertools import groupby
from pathlib import Path
from typing import Any, Final

import msgspec

from tallystick.network.proofs.json_format import receipt_from_bytes, receipt_to_bytes
from tallystick.network.proofs.verification_result import EXIT_NOT_VERIFIED, Verdict
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import genesis_from_json, genesis_to_json
from vectors.examples import ExampleNetwork
from vectors.forgeries import iter_forgeries
from vectors.instructions import iter_instruction_examples
from vectors.receipts import ReceiptBuilder, ReceiptExample, genesis_variants, iter_valid_examples
from vectors.receipts_v2 import iter_v2_forgeries, iter_valid_v2_examples

ROOT: Final = Path(__file__).resolve().parent.parent
VECTORS: Final = ROOT / "tests" / "vectors" / "receipts.json"
FLIPPED: Final = (
    "a payment settles",
    "through the history of a later block",
    "by the members of epoch 1",
    "version 2: a payment settles, with its findings",
)
FLIP: Final = 0x01


def verify_file(file: bytes, verifier: Verifier) -> Verdict | Refused:
    """Return the Python verifier's result for a file."""
    try:
        receipt = receipt_from_bytes(file)
    except Refused as error:
        return error
    return verifier.receipt(receipt)


def to_expectation(verdict: Verdict | Refused) -> dict[str, Any]:
    """Convert a verification result to its published form."""
    if isinstance(verdict, Refused):
        return {"verified": False, "exit_code": EXIT_NOT_VERIFIED, "refused": verdict.reason.code}
    expectation: dict[str, Any] = {"verified": verdict.ok, "exit_code": verdict.exit_code}
    if verdict.failed is not None:
        return expectation | {"step": verdict.failed.name, "sentence": verdict.failed.sentence}
    return expectation | {
        "assurance": verdict.assurance,
        "height": verdict.height,
        "time_ms": verdict.time_ms,
        "status": verdict.status.name if verdict.status else None,
        "reason": verdict.reason.code if verdict.reason else None,
        "consumed": verdict.consumed,
        "sentences": [check.sentence for check in verdict.checks],
    }


def summarize_verdict(verdict: Verdict | Refused) -> str:
    """Summarize a result as the parse error's code, the name of the failed step, or VERIFIED."""
    if isinstance(verdict, Refused):
        return verdict.reason.code
    return "VERIFIED" if verdict.failed is None else verdict.failed.name


# Non-canonical and malformed variants of a valid receipt, each as (original text, replacement,
# expected code).
SPELLINGS: Final[dict[str, tuple[str, str, str]]] = {
    "two spaces after a colon": ('"version": 1', '"version":  1', "NON_CANONICAL"),
    "a tab in the indent": ('  "version"', '\t"version"', "NON_CANONICAL"),
    "an escaped digit in hex": (
        '"payload_root": "b0',
        '"payload_root": "b\\u0030',
        "NON_CANONICAL",
    ),
    "an escaped letter": ('"asset": "USD"', '"asset": "\\u0055SD"', "NON_CANONICAL"),
    "an escaped key": ('"lane"', '"l\\u0061ne"', "NON_CANONICAL"),
    "a key that stands twice": ('"version": 1,', '"version": 2, "version": 1,', "NON_CANONICAL"),
    "a hidden value under a key that stands twice": (
        '"lane": 0,',
        '"lane": [[{}]], "lane": 0,',
        "NON_CANONICAL",
    ),
    "a minus before zero": ('"lane": 0', '"lane": -0', "NON_CANONICAL"),
    "a zero before a minor unit": ('"amount_minor": "', '"amount_minor": "0', "NON_CANONICAL"),
    "spaces inside hex": ('"payload_root": "b0', '"payload_root": "b0 ', "NON_CANONICAL"),
    "a number with a point": ('"version": 1', '"version": 1.0', "MALFORMED"),
    "a number with an exponent": ('"version": 1', '"version": 1e0', "MALFORMED"),
    "a number in a text": ('"version": 1', '"version": "1"', "MALFORMED"),
    "true for one": ('"version": 1', '"version": true', "MALFORMED"),
    "a minor unit as a number": ('"amount_minor": "125075"', '"amount_minor": 125075', "MALFORMED"),
    "digits that are not ASCII": (
        '"amount_minor": "125075"',
        '"amount_minor": "\\u0661"',
        "MALFORMED",
    ),
    "2^63": ('"lane": 0', '"lane": 9223372036854775808', "MALFORMED"),
    "2^64": ('"lane": 0', '"lane": 18446744073709551616', "MALFORMED"),
    "a number below zero": ('"lane": 0', '"lane": -1', "MALFORMED"),
    "an unknown field": ('"version": 1,', '"version": 1, "note": "",', "MALFORMED"),
    "a field in another place": ('"version": 1,', '"version": 1, "lane": 0,', "MALFORMED"),
    "another format": ("tallystick/receipt", "tallystick/receipts", "MALFORMED"),
    "no format": ('"format": "tallystick/receipt",', "", "MALFORMED"),
    "an unknown kind": ('"kind": "TRANSFER"', '"kind": "GIFT"', "MALFORMED"),
    "a kind that objects inherit": ('"kind": "TRANSFER"', '"kind": "constructor"', "MALFORMED"),
    "a status by its number": ('"status": "SETTLED"', '"status": 1', "MALFORMED"),
    "a reason that does not exist": ('"reason": null', '"reason": "BECAUSE"', "MALFORMED"),
    "an asset that ends in a line feed": ('"asset": "USD"', '"asset": "USD\\n"', "MALFORMED"),
    "half of a surrogate pair": ('"asset": "USD"', '"asset": "\\ud800"', "MALFORMED"),
    "a control character": ('"asset": "USD"', '"asset": "US\x01"', "MALFORMED"),
    "hex of odd length": ('"payload_root": "b', '"payload_root": "', "MALFORMED"),
    "a byte too few": ('"payload_root": "b0', '"payload_root": "', "MALFORMED"),
    "null for a list": ('"epochs": []', '"epochs": null', "MALFORMED"),
    "a comma too many": ('"epochs": []', '"epochs": [],', "MALFORMED"),
    "no lists but a text": ('"epochs": []', '"epochs": ""', "MALFORMED"),
    "one nested deeply": ('"epochs": []', '"epochs": ' + "[" * 500 + "]" * 500, "MALFORMED"),
    "more brackets than a receipt has": (
        '"epochs": []',
        '"epochs": [' + "[]," * 8_200 + "[]]",
        "MALFORMED",
    ),
}


def generate_malformed_variants(valid_file: bytes) -> Iterator[tuple[str, bytes, str]]:
    """Yield (name, file, expected code) for each malformed or non-canonical variant of the receipt
    `valid_file`.
    """
    text = valid_file.decode()
    for name, (original, replacement, code) in SPELLINGS.items():
        if original not in text:
            raise ValueError(f"{name}: {original!r} does not occur in the receipt")
        yield name, text.replace(original, replacement, 1).encode(), code
    yield "upper-case hex digits", uppercase_first_key(text).encode(), "NON_CANONICAL"
    yield "no final line feed", valid_file[:-1], "NON_CANONICAL"
    yield "two final line feeds", valid_file + b"\n", "NON_CANONICAL"
    yield "all on one line", msgspec.json.format(valid_file, indent=-1), "NON_CANONICAL"
    yield "line ends of another system", valid_file.replace(b"\n", b"\r\n"), "NON_CANONICAL"
    yield "a byte order mark", b"\xef\xbb\xbf" + valid_file, "MALFORMED"
    yield "a text that is not UTF-8", valid_file.replace(b"USD", b"US\xff"), "MALFORMED"
    yield "something after the end", valid_file + b"{}", "MALFORMED"
    yield "nothing", b"", "MALFORMED"
    yield "a list", b"[]\n", "MALFORMED"
    for part in (1, 2, 3):
        yield f"the first {part} of 4 parts", valid_file[: part * len(valid_file) // 4], "MALFORMED"


def describe_edit(valid_file: bytes, file: bytes) -> dict[str, Any]:
    """Describe `file` as an edit of `valid_file`: at offset `at`, replace `remove` bytes with
    `insert`.
    """
    offset = common_prefix_length(valid_file, file)
    suffix_length = common_prefix_length(valid_file[offset:][::-1], file[offset:][::-1])
    return {
        "at": offset,
        "remove": len(valid_file) - suffix_length - offset,
        "insert": file[offset : len(file) - suffix_length].hex(),
    }


def common_prefix_length(left: bytes, right: bytes) -> int:
    """Return the length of the common prefix of two byte strings."""
    mismatches = (
        offset
        for offset, (left_byte, right_byte) in enumerate(zip(left, right, strict=False))
        if left_byte != right_byte
    )
    return next(mismatches, min(len(left), len(right)))


def uppercase_first_key(text: str) -> str:
    start = text.index('"key": "') + 8
    return text[:start] + text[start : start + 66].upper() + text[start + 66 :]


def run_bit_flips(valid_file: bytes, verifier: Verifier) -> list[list[Any]]:
    """Flip the lowest bit of each byte of the file in turn, and return the verification results,
    run-length encoded.
    """
    results = []
    for offset in range(len(valid_file)):
        flipped_file = (
            valid_file[:offset] + bytes([valid_file[offset] ^ FLIP]) + valid_file[offset + 1 :]
        )
        results.append(summarize_verdict(verify_file(flipped_file, verifier)))
    return [[len(list(run)), result] for result, run in groupby(results)]


def build_examples() -> list[ReceiptExample]:
    builder = ReceiptBuilder(ExampleNetwork())
    return [
        *iter_valid_examples(builder),
        *iter_forgeries(builder),
        *iter_valid_v2_examples(builder),
        *iter_v2_forgeries(builder),
        *iter_instruction_examples(builder),
    ]


def generate_cases() -> Iterator[dict[str, Any]]:
    """Yield every test case with its expected result. Raise `ValueError` if the Python verifier
    disagrees with a case.
    """
    verifiers = {name: Verifier(genesis) for name, genesis in genesis_variants().items()}
    all_examples = build_examples()
    for example in all_examples:
        file = receipt_to_bytes(example.receipt)
        verdict = verify_file(file, verifiers[example.genesis])
        if summarize_verdict(verdict) != (example.fails or "VERIFIED"):
            raise ValueError(
                f"{example.name}: {summarize_verdict(verdict)} instead of {example.fails}"
            )
        yield {
            "name": example.name,
            "genesis": example.genesis,
            "file": file.decode(),
            "expect": to_expectation(verdict),
        }
    valid_file = receipt_to_bytes(all_examples[0].receipt)
    for name, file, code in generate_malformed_variants(valid_file):
        verdict = verify_file(file, verifiers["pbft"])
        if summarize_verdict(verdict) != code:
            raise ValueError(f"{name}: {summarize_verdict(verdict)} instead of {code}")
        yield {
            "name": name,
            "genesis": "pbft",
            "edit": describe_edit(valid_file, file),
            "expect": to_expectation(verdict),
        }


def build_vectors() -> dict[str, Any]:
    """Return all vectors except the bit flips, which take a minute to compute."""
    files = {
        name: genesis_to_json(genesis).decode() for name, genesis in genesis_variants().items()
    }
    for file in files.values():
        genesis_from_json(file.encode())
    return {"genesis": files, "receipts": list(generate_cases())}


def build_flip_vectors() -> dict[str, Any]:
    """Return the run-length encoded bit flip results for each receipt in `FLIPPED`."""
    examples_by_name = {example.name: example for example in build_examples()}
    all_geneses = genesis_variants()
    return {
        "xor": FLIP,
        "runs": {
            name: run_bit_flips(
                receipt_to_bytes(examples_by_name[name].receipt),
                Verifier(all_geneses[examples_by_name[name].genesis]),
            )
            for name in FLIPPED
        },
    }


def encode_vectors(document: dict[str, Any]) -> bytes:
    return msgspec.json.format(msgspec.json.encode(document), indent=1) + b"\n"


def main() -> int:
    document = build_vectors()
    VECTORS.write_bytes(encode_vectors(document | {"flips": build_flip_vectors()}))
    print(f"wrote {len(document['receipts'])} cases to {VECTORS.relative_to(ROOT)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
