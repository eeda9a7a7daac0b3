"""Generates the test vectors for the wire formats: `tests/vectors/formats.json` and the hex values
in `docs/reference/wire-formats.md`.

Run `.venv/bin/python scripts/formats.py` after an intentional format change. A test fails while the
files and the code disagree. The state root comes from a small example map, not from executing
transactions, because the contracts' state is not part of the wire format.
"""

import re
import sys
from collections.abc import Sequence
from hashlib import sha256
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from tallystick.common.errors import require_present
from tallystick.network.proofs.aml_findings import SHOWN_FINDINGS
from tallystick.network.proofs.equivocation import (
    Kind,
    build_block_statement,
)
from tallystick.network.proofs.equivocation_file import EvidenceFile, evidence_to_bytes
from tallystick.network.proofs.json_format import receipt_to_bytes
from tallystick.network.proofs.merkle import Log, Tree, leaf_hash
from tallystick.network.proofs.receipts import (
    BLOCK_PROOF,
    OUTCOME,
    RECEIPT,
    Anchor,
    BlockProof,
    Cause,
    EpochStep,
    Receipt,
    strip_findings,
)
from tallystick.network.proofs.state_map import StateMap
from tallystick.network.proofs.state_proof import (
    EMPTY_ROOT,
    NO_BLIND,
    STATE_PROOF,
    derive_blinding_salt,
)
from tallystick.network.proofs.state_proof import leaf_hash as state_leaf
from tallystick.network.proofs.state_records import ProvenRecord, record_to_bytes
from tallystick.network.wire import eip712
from tallystick.network.wire.blocks import (
    HEADER,
    RESULT,
    Header,
    Result,
    block_hash,
    compute_link,
    genesis_link,
)
from tallystick.network.wire.eip712_types import get_eip712_types
from tallystick.network.wire.frames import Channel, pack, pack_frames
from tallystick.network.wire.genesis import GENESIS, genesis_to_json
from tallystick.network.wire.ids import Height, Link
from tallystick.network.wire.json_codec import to_json_compatible
from tallystick.network.wire.membership import EPOCH_MEMBERS, members_digest
from tallystick.network.wire.transactions import Transaction
from tallystick.network.wire.transactions.codec import body_id, encode, kind_number
from tallystick.node.maintenance.backup_segments import SEGMENT
from tallystick.node.maintenance.segment_files import encrypt_segment
from tallystick.node.storage.key_encryption_key import InMemoryKey
from vectors.checkpoints import checkpoint_vectors
from vectors.examples import (
    CREATED_MS,
    EPOCH,
    HEIGHT,
    LANE,
    VIEW,
    ExampleNetwork,
    example_epoch_1_members,
    example_outcomes,
    example_payment,
    example_transactions,
    example_validator_changes,
    make_commit_certificate,
)
from vectors.instructions import ExampleTransactions
from vectors.markers import build_marker_vectors
from vectors.messages import build_message_vectors
from vectors.non_inclusion import build_absence_vectors
from vectors.receipts import ReceiptBuilder
from vectors.receipts_v2 import (
    A_DAY_LATER,
    ALLOW_FINDINGS,
    OVER_LIMIT_FINDINGS,
    SEED,
    make_receipt_v2,
)
from vectors.requests import build_request_vectors
from vectors.signed_reads import build_signed_read_vectors
from vectors.statements import build_statement_vectors
from vectors.votes import build_evidence, build_evidence_vectors, build_signature_vectors

ROOT = Path(__file__).resolve().parent.parent
VECTORS = ROOT / "tests" / "vectors" / "formats.json"
PAGE = ROOT / "docs/reference/wire-formats.md"


def build_transaction_vector(network: ExampleNetwork, transaction: Transaction) -> dict[str, Any]:
    kind = type(transaction)
    types = get_eip712_types(kind)
    raw = encode(transaction)
    type_string = eip712.encode_type(kind.__name__, types)
    struct_hash = eip712.build_struct_hasher(kind.__name__, types, eip712.make_field_getter)(
        transaction
    )
    return {
        "kind": kind_number(transaction),
        "fields": to_json_compatible(transaction),
        "type_string": type_string,
        "type_hash": eip712.keccak(type_string.encode()),
        "struct_hash": struct_hash,
        "digest": network.digester.digest(transaction),
        "raw": raw,
        "body_id": body_id(raw),
    }


def build_invalid_vectors(raw: bytes) -> dict[str, Any]:
    """Return invalid encodings of the example transfer `raw`, each with the reason code that a node
    reports.
    """
    amount = b"\xce\x00\x01\xe8\x93"
    without_witnesses = msgspec.msgpack.encode(msgspec.msgpack.decode(raw)[:-1])
    return {
        "an amount in eight bytes where four do": [
            "NON_CANONICAL",
            raw.replace(amount, b"\xcf\x00\x00\x00\x00" + amount[1:]),
        ],
        "a text with a length byte where none is needed": [
            "NON_CANONICAL",
            raw.replace(b"\xa3USD", b"\xd9\x03USD"),
        ],
        "witnesses left out": ["NON_CANONICAL", without_witnesses],
        "an amount of zero": ["MALFORMED", raw.replace(amount, b"\x00")],
        "an asset that ends in a line feed": ["MALFORMED", raw.replace(b"\xa3USD", b"\xa4USD\n")],
        "an unknown kind": ["MALFORMED", raw[:1] + b"\x7f" + raw[2:]],
        "a byte too many": ["MALFORMED", raw + b"\x00"],
        "a byte too few": ["MALFORMED", raw[:-1]],
    }


def build_state_vectors() -> tuple[dict[str, Any], bytes]:
    """Return the state map vectors and the map's root. They cover leaves, a bucket, a split map, an
    inclusion proof and a non-inclusion proof.
    """
    seed, height = b"\x5e" * 16, 7
    account_key, value = b"account/" + b"\xac" * 20, b"\x01\x02\x03"
    blind = derive_blinding_salt(seed, height)
    records = [(b"asset/USD", b"value of USD", NO_BLIND), (account_key, value, blind)]
    leaves = [
        (sha256(key).digest(), state_leaf(key, data, record_blind))
        for key, data, record_blind in records
    ]
    small_map = StateMap()
    small_map.load(sorted(leaves))
    large_map = StateMap()
    fillers = [
        (sha256(bytes([number])).digest(), state_leaf(bytes([number]), b"")) for number in range(60)
    ]
    large_map.load(sorted(leaves + fillers))
    absent_key_hash = sha256(b"asset/EUR").digest()
    vector = {
        "empty_root": EMPTY_ROOT,
        "blind": {"seed": seed, "height": height, "blind": blind},
        "leaves": [
            {"key": key, "value": data, "blind": record_blind, "key_hash": key_hash, "leaf": leaf}
            for (key, data, record_blind), (key_hash, leaf) in zip(records, leaves, strict=True)
        ],
        "bucket_root": small_map.root,
        "split": {
            "fillers": "for n in 0..59: key is the byte n, value is empty, blind is zeros",
            "keys": large_map.size,
            "root": large_map.root,
            "proof_of_account": STATE_PROOF.encode(large_map.prove(leaves[1][0])),
            "absent_key": b"asset/EUR",
            "proof_of_absence": STATE_PROOF.encode(large_map.prove(absent_key_hash)),
        },
    }
    return vector, large_map.root


def build_merkle_vectors() -> dict[str, Any]:
    leaves = [leaf_hash(bytes([number])) for number in range(5)]
    tree = Tree(leaves)
    return {
        "entries": [bytes([number]) for number in range(5)],
        "leaf_hashes": leaves,
        "root": tree.root,
        "empty_root": Tree([]).root,
        "path_of_2": list(tree.path(2)),
        "path_of_4": list(tree.path(4)),
    }


def build_block_vectors(
    network: ExampleNetwork, transactions: Sequence[Transaction], state_root: bytes
) -> dict[str, Any]:
    """Return vectors for a block of three transactions: its receipts, a receipt anchored in a later
    block, and a receipt from the next epoch.
    """
    transactions = transactions[:3]
    outcomes = example_outcomes(network, transactions)
    transaction_tree = Tree([body_id(encode(transaction)) for transaction in transactions])
    outcome_tree = Tree([leaf_hash(OUTCOME.encode(outcome)) for outcome in outcomes])
    parent_link = genesis_link(network.hash, EMPTY_ROOT)
    history = Log([leaf_hash(parent_link)])
    domain = 1, network.chain, LANE, EPOCH
    header = Header(
        *domain, HEIGHT, parent_link, history.root(), CREATED_MS + 1_000, 0, transaction_tree.root
    )
    result = Result(state_root, outcome_tree.root)
    link = compute_link(header, result)
    history.append(leaf_hash(link))
    empty_root = Tree([]).root
    later_header = Header(
        *domain, Height(2), link, history.root(), CREATED_MS + 2_000, 0, empty_root
    )
    later_result = Result(state_root, empty_root)
    direct_proof = BlockProof(header, result, make_commit_certificate(network, header, link))
    anchored_proof = BlockProof(
        header,
        result,
        make_commit_certificate(network, later_header, compute_link(later_header, later_result)),
        Anchor(later_header, later_result, history.path(HEIGHT, 2)),
    )

    def build_receipt(index: int, block: BlockProof) -> Receipt:
        raw = encode(transactions[index])
        return Receipt(
            1, raw, outcomes[index], transaction_tree.path(index), outcome_tree.path(index), block
        )

    return {
        "genesis_link": {"state_root": EMPTY_ROOT, "link": parent_link},
        "outcomes": [
            {"encoded": OUTCOME.encode(outcome), "leaf": leaf_hash(OUTCOME.encode(outcome))}
            for outcome in outcomes
        ],
        "header": HEADER.encode(header),
        "block_hash": block_hash(header),
        "result": RESULT.encode(result),
        "link": link,
        "signed": build_signature_vectors(network, link, parent_link),
        "evidence": build_evidence_vectors(network, link, parent_link),
        "certificate": msgspec.msgpack.encode(direct_proof.certificate),
        "block_proof": BLOCK_PROOF.encode(direct_proof),
        "receipt_settled": RECEIPT.encode(build_receipt(1, direct_proof)),
        "receipt_rejected": RECEIPT.encode(build_receipt(2, direct_proof)),
        "receipt_anchored": RECEIPT.encode(build_receipt(0, anchored_proof)),
        **build_epoch_vectors(network, transactions[1], later_header, later_result, history),
        "receipt_rejected_file": receipt_to_bytes(build_receipt(2, direct_proof)).decode(),
    }


def build_epoch_vectors(
    network: ExampleNetwork,
    payment: Transaction,
    parent: Header,
    parent_result: Result,
    history: Log,
) -> dict[str, Any]:
    """Return vectors for an epoch change: block 3 closes epoch 0, the validators of epoch 1 certify
    a receipt in block 4, and the spare sends two conflicting PREPAREs for that block.
    """
    members = example_epoch_1_members(network)
    activation = example_validator_changes(network)[1]
    parent_link = compute_link(parent, parent_result)
    empty_root = Tree([]).root
    history.append(leaf_hash(parent_link))

    def build_header(epoch: int, height: int, previous_link: Link, tx_root: bytes) -> Header:
        time_ms = CREATED_MS + 1_000 * height
        return Header(
            1,
            network.chain,
            LANE,
            epoch,
            height,
            previous_link,
            history.root(),
            time_ms,
            0,
            tx_root,
        )

    closing_header = build_header(0, 3, parent_link, Tree([body_id(encode(activation))]).root)
    result = Result(parent_result.state_root, empty_root, members_digest(members))
    link = compute_link(closing_header, result)
    step = EpochStep(
        closing_header, result, make_commit_certificate(network, closing_header, link), members
    )
    history.append(leaf_hash(link))
    outcome = replace(example_outcomes(network, [activation, payment])[1], height=4, index=0)
    first_header = build_header(1, 4, link, Tree([body_id(encode(payment))]).root)
    first_result = Result(parent_result.state_root, Tree([leaf_hash(OUTCOME.encode(outcome))]).root)
    certificate = make_commit_certificate(
        network, first_header, compute_link(first_header, first_result), (0, 2, 101)
    )
    proof = BlockProof(first_header, first_result, certificate, None, (step,))
    statements = [
        build_block_statement(voted_link, link, bytes(64))
        for voted_link in (certificate.link, parent_link)
    ]
    evidence = build_evidence(network, 1, 101, (Kind.PREPARE, VIEW, Height(4)), *statements)
    return {
        "members_of_epoch_1": EPOCH_MEMBERS.encode(members),
        "next_epoch": members_digest(members),
        "receipt_epoch_1": RECEIPT.encode(Receipt(1, encode(payment), outcome, (), (), proof)),
        "evidence_epoch_1_file": evidence_to_bytes(EvidenceFile(evidence, (step,))).decode(),
    }


def build_receipt_v2_vectors(network: ExampleNetwork) -> dict[str, Any]:
    """Return the vectors for version 2 receipts."""
    builder = ReceiptBuilder(network)
    receipt = make_receipt_v2(builder, builder.transfer(), ALLOW_FINDINGS)
    released_receipt = make_receipt_v2(
        builder, example_payment(network), OVER_LIMIT_FINDINGS, A_DAY_LATER, cause=Cause.RELEASED
    )
    leaf = OUTCOME.encode(receipt.outcome)
    findings = require_present(receipt.findings, "made with findings")
    return {
        "outcome": leaf,
        "leaf": leaf_hash(leaf),
        "shown_findings": SHOWN_FINDINGS.encode(findings),
        "seed": SEED,
        "blind": findings.blind,
        "receipt": RECEIPT.encode(receipt),
        "receipt_file": receipt_to_bytes(receipt).decode(),
        "without_findings": RECEIPT.encode(strip_findings(receipt)),
        "released": RECEIPT.encode(released_receipt),
    }


def build_segment_vectors() -> dict[str, Any]:
    """Return the vector for an encrypted backup segment with one row. Real segments use a random
    data key.
    """
    key, data_key, name = b"\x4b" * 32, b"\xd4" * 32, "rows-000000.seg"
    plaintext = SEGMENT.encode([(b"m/final", bytes(40))])
    return {
        "key_encryption_key": key,
        "data_key": data_key,
        "name": name,
        "plain": plaintext,
        "sealed": encrypt_segment(name, plaintext, InMemoryKey(key, "an example"), data_key),
    }


def build_record_vectors(state: dict[str, Any], proof: bytes) -> dict[str, Any]:
    """Return state record proofs after block 1: one for the account's record, and one that
    asset/EUR does not exist.
    """
    block = BLOCK_PROOF.decode(proof)
    split = state["split"]
    account = state["leaves"][1]
    cases = {
        "present": (account["key"], account["value"], account["blind"], split["proof_of_account"]),
        "absent": (split["absent_key"], None, NO_BLIND, split["proof_of_absence"]),
    }
    return {
        name: record_to_bytes(
            ProvenRecord("tallystick/record", 1, key, value, blind, STATE_PROOF.decode(path), block)
        ).decode()
        for name, (key, value, blind, path) in cases.items()
    }


def vectors() -> dict[str, Any]:
    """Return all published vectors, with binary values as `bytes`."""
    network = ExampleNetwork()
    transactions = [
        *example_transactions(network),
        *ExampleTransactions(network).list_one_per_kind(),
    ]
    state, state_root = build_state_vectors()
    block = build_block_vectors(network, transactions, state_root)
    frames = [pack(Channel.CONSENSUS, b"vote"), pack(Channel.BODIES, b"")]
    return {
        "genesis": {
            "file": genesis_to_json(network.genesis).decode(),
            "encoded": GENESIS.encode(network.genesis),
            "hash": network.hash,
            "chain": network.chain,
            "root_accounts": {str(number): network.account(number) for number in (1, 2, 3)},
        },
        "domain": {
            "type_string": eip712.encode_type("EIP712Domain", {"EIP712Domain": eip712.DOMAIN_TYPE}),
            "separator": network.domain.separator(),
        },
        "transactions": {
            type(transaction).__name__: build_transaction_vector(network, transaction)
            for transaction in transactions
        },
        "refused": build_invalid_vectors(encode(transactions[2])),
        "merkle": build_merkle_vectors(),
        "state": state,
        "block": block,
        "records": build_record_vectors(state, block["block_proof"]),
        "absence": build_absence_vectors(network),
        "statement": build_statement_vectors(network),
        "signed": build_signed_read_vectors(network),
        "checkpoint": checkpoint_vectors(network),
        "frames": {"parts": frames, "message": pack_frames(frames)},
        "segment": build_segment_vectors(),
        "second": build_receipt_v2_vectors(network),
        "request": build_request_vectors(network),
        "message": build_message_vectors(network),
        "marker": build_marker_vectors(),
    }


def bytes_to_hex(value: Any) -> Any:
    """Recursively convert `bytes` values to lowercase hex, as the JSON file stores them."""
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, dict):
        return {name: bytes_to_hex(item) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return [bytes_to_hex(item) for item in value]
    return value


def encode_vectors_file(vectors: dict[str, Any]) -> bytes:
    return msgspec.json.format(msgspec.json.encode(bytes_to_hex(vectors)), indent=1) + b"\n"


_LINE = re.compile(r"^([A-Za-z][\w.]*) =.*$", re.MULTILINE)
_FENCE = re.compile(r"```vectors\n.*?```", re.DOTALL)


def fill_page(page: str, vectors: dict[str, Any]) -> str:
    """Return `page` with every `name = …` line in a `vectors` block set to the published value.
    Raise `KeyError` for an unknown name.
    """
    hex_vectors = bytes_to_hex(vectors)

    def substitute_value(match: re.Match[str]) -> str:
        value = hex_vectors
        for part in match[1].split("."):
            value = value[int(part)] if isinstance(value, list) else value[part]
        return f"{match[1]} = {value}"

    return _FENCE.sub(lambda fence: _LINE.sub(substitute_value, fence[0]), page)


def main() -> int:
    all_vectors = vectors()
    VECTORS.write_bytes(encode_vectors_file(all_vectors))
    PAGE.write_text(fill_page(PAGE.read_text("utf-8"), all_vectors), "utf-8")
    print(f"wrote {VECTORS.relative_to(ROOT)} and the vectors of {PAGE.relative_to(ROOT)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
