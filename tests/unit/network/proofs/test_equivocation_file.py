"""Tests for verifying equivocation evidence from any epoch with only the genesis file. The result
names only the offender, by its id in that epoch.
"""

import json
from itertools import combinations, product

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from tallystick.network.proofs.equivocation import (
    Evidence,
    Kind,
    SignedMessage,
    build_block_statement,
    build_new_view_statement,
    build_view_change_statement,
    encode_evidence_statement,
    sort_statements,
    verify_evidence,
)
from tallystick.network.proofs.equivocation_file import (
    EVIDENCE_FILE,
    EvidenceFile,
    evidence_from_bytes,
    evidence_to_bytes,
    evidence_to_document,
    get_signer_name,
    verify_evidence_file,
)
from tallystick.network.proofs.receipts import EpochStep
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, View
from tallystick.network.wire.keys import verify_vote
from tallystick.network.wire.membership import EpochMembers
from tallystick.network.wire.vote_signing import Phase
from tests.unit.network.proofs.epoch_steps import FIRST, SECOND, make_epoch_step, make_member
from tests.unit.network.proofs.evidence import CHAIN, GENESIS
from tests.unit.network.wire.examples import vote_key

FIRST_LINK, SECOND_LINK, PARENT = (Link(bytes([byte]) * 32) for byte in (1, 2, 3))
CHAINS: tuple[tuple[EpochStep, ...], ...] = ((), (FIRST,), (FIRST, SECOND))
"""The epoch changes that lead to epoch 0 (validators 0, 1, 2, 3), epoch 1 (0, 1, 2 and the spare 9)
and epoch 2 (0, 1, 4, 9).
"""


def make_equivocation(
    signer: int, epoch: int, kind: Kind = Kind.COMMIT, key: int | None = None
) -> Evidence:
    """Return evidence of two conflicting COMMIT or VIEW-CHANGE messages. Validator n signs with key
    n + 1.
    """
    unsigned, height = bytes(64), Height(9)
    statements = [
        build_block_statement(link, PARENT, unsigned) for link in (FIRST_LINK, SECOND_LINK)
    ]
    if kind is Kind.VIEW_CHANGE:
        height = Height(0)
        statements = [
            build_view_change_statement(0, 0, 0, bytes(32), unsigned),
            build_view_change_statement(1, 0, 8, FIRST_LINK, unsigned),
        ]
    fields = 1, CHAIN, 0, Epoch(epoch), NodeId(signer), kind, View(1), height
    draft = Evidence(*fields, *sort_statements(*statements))
    signing_key = vote_key(signer + 1 if key is None else key)
    first, second = (
        replace(statement, signature=signing_key.sign(encode_evidence_statement(draft, statement)))
        for statement in (draft.first, draft.second)
    )
    return replace(draft, first=first, second=second)


def get_failure_reason(file: EvidenceFile) -> str:
    """Return the reason why the evidence fails verification, or an empty string if it is valid."""
    failed_check = verify_evidence_file(file, GENESIS).failed
    return "" if failed_check is None else f"{failed_check.name}: {failed_check.sentence}"


@pytest.mark.parametrize("kind", [Kind.COMMIT, Kind.VIEW_CHANGE])
@pytest.mark.parametrize(("epoch", "liar", "name"), [(0, 3, "bank-d"), (1, 9, "m9"), (2, 4, "m4")])
def test_offender_in_any_epoch_is_identified_from_genesis(
    epoch: int, liar: int, name: str, kind: Kind
) -> None:
    file = EvidenceFile(make_equivocation(liar, epoch, kind), CHAINS[epoch])
    verdict = verify_evidence_file(file, GENESIS)
    assert verdict.ok, verdict.failed
    assert [check.name for check in verdict.checks] == ["members", "statements"]
    assert f"validator {liar} signed two different" in verdict.checks[-1].sentence
    assert verdict.checks[-1].sentence.endswith(f"of epoch {epoch}")
    assert get_signer_name(file, GENESIS) == name
    assert evidence_from_bytes(evidence_to_bytes(file)) == file


@pytest.mark.parametrize("epoch", [0, 1, 2])
@pytest.mark.parametrize("claimed", [0, 1, 2])
def test_evidence_requires_chain_of_its_own_epoch(epoch: int, claimed: int) -> None:
    """Validator 0 has the same key in all three epochs, so only the epoch number distinguishes
    them.
    """
    file = EvidenceFile(make_equivocation(0, epoch), CHAINS[claimed])
    assert get_failure_reason(file) == (
        ""
        if epoch == claimed
        else f"statements: the evidence is for epoch {epoch}, but the validator set is for epoch {claimed}"
    )


@pytest.mark.parametrize(("signer", "epoch"), [(9, 0), (4, 0), (3, 1), (4, 1), (2, 2), (3, 2)])
def test_evidence_against_non_member_of_epoch_fails(signer: int, epoch: int) -> None:
    file = EvidenceFile(make_equivocation(signer, epoch), CHAINS[epoch])
    assert get_failure_reason(file) == f"statements: node {signer} is not a validator in that epoch"


def test_reused_validator_id_is_accountable_only_for_own_epoch() -> None:
    """The contract forbids reusing an id. Even if one were reused, its new holder would be
    accountable only for its own epoch.
    """
    newcomer = replace(make_member(20), id=NodeId(3), name="newcomer")
    next_members = EpochMembers(2, (make_member(0), make_member(1), newcomer, make_member(9)))
    chain = FIRST, make_epoch_step(1, 8, next_members, 0, 2, 9)
    new_key, old_key = 21, 4
    assert (
        get_signer_name(EvidenceFile(make_equivocation(3, 2, key=new_key), chain), GENESIS)
        == "newcomer"
    )
    assert get_failure_reason(EvidenceFile(make_equivocation(3, 2, key=new_key), chain)) == ""
    assert get_failure_reason(EvidenceFile(make_equivocation(3, 0, key=old_key), ())) == ""
    for file in (
        EvidenceFile(make_equivocation(3, 2, key=old_key), chain),
        EvidenceFile(make_equivocation(3, 0, key=new_key), ()),
        EvidenceFile(replace(make_equivocation(3, 0, key=old_key), epoch=Epoch(2)), chain),
        EvidenceFile(replace(make_equivocation(3, 2, key=new_key), epoch=Epoch(0)), ()),
    ):
        assert get_failure_reason(file) == "statements: a signature was not made by validator 3"


def test_spare_is_not_blamed_for_misbehavior_of_replaced_validator() -> None:
    """Validator 3's statements from epoch 0 are attributed to the spare 9 in the spare's epoch."""
    evidence = make_equivocation(3, 0)
    for tampered in (
        replace(evidence, signer=NodeId(9)),
        replace(evidence, signer=NodeId(9), epoch=Epoch(1)),
        replace(evidence, epoch=Epoch(1)),
    ):
        assert all(get_failure_reason(EvidenceFile(tampered, chain)) for chain in CHAINS)


def test_forged_epoch_chain_cannot_frame_validator() -> None:
    """Two validators substitute another key for a third validator's key in order to frame it."""
    framed = replace(make_member(20), id=NodeId(2), name="m2")
    next_members = EpochMembers(1, (make_member(0), make_member(1), framed, make_member(3)))
    forged_step = make_epoch_step(0, 5, next_members, 1, 3)
    assert (
        get_failure_reason(EvidenceFile(make_equivocation(2, 1, key=21), (forged_step,)))
        == "members: fewer votes than a quorum"
    )
    tampered_step = replace(FIRST, members=next_members)
    assert "names other members" in get_failure_reason(
        EvidenceFile(make_equivocation(2, 1, key=21), (tampered_step,))
    )


# -- honest validators --

SigningPosition = tuple[Kind, int, int, int]
"""A signing position: (kind, epoch, view, height)."""


def build_honest_statements() -> list[tuple[SigningPosition, SignedMessage]]:
    """Return every statement that honest validator 0 could sign in two epochs, two views and two
    heights, one per kind and position.
    """
    statements: list[tuple[SigningPosition, SignedMessage]] = []
    for number, (kind, epoch, view) in enumerate(product(Kind, (0, 1), (0, 1))):
        for height in (1, 2) if kind in (Kind.PROPOSAL, Kind.PREPARE, Kind.COMMIT) else (0,):
            link = Link(bytes([number, height]) * 16)
            statement = build_block_statement(link, PARENT, bytes(64))
            if kind is Kind.VIEW_CHANGE:
                statement = build_view_change_statement(Phase.PREPARE, view, 1, link, bytes(64))
            elif kind is Kind.NEW_VIEW:
                statement = build_new_view_statement(link, bytes(64))
            fields = 1, CHAIN, 0, Epoch(epoch), NodeId(0), kind, View(view), Height(height)
            signature = vote_key(1).sign(
                encode_evidence_statement(Evidence(*fields, statement, statement), statement)
            )
            statements.append(
                ((kind, epoch, view, height), replace(statement, signature=signature))
            )
    return statements


def test_honest_statements_never_form_valid_evidence() -> None:
    """Try every pair of statements under every combination of their views, epochs, heights and
    kinds.
    """
    attempts, member_sets = (
        0,
        (MemberSet.from_genesis(GENESIS), MemberSet.of(FIRST.members, "pbft")),
    )
    for (first_position, first), (second_position, second) in combinations(
        build_honest_statements(), 2
    ):
        pair = sort_statements(first, second)
        for kind, epoch, view, height in set(
            product(*zip(first_position, second_position, strict=True))
        ):
            fields = 1, CHAIN, 0, Epoch(epoch), NodeId(0), kind, View(view), Height(height)
            with pytest.raises(Refused):
                verify_evidence(Evidence(*fields, *pair), member_sets[epoch], CHAIN, 0, verify_vote)
            attempts += 1
    assert attempts > 2_000


# -- tampering with a valid file --

OFFENDER = 9
VALID_FILE = EvidenceFile(make_equivocation(OFFENDER, 2), CHAINS[2])
TEXT = evidence_to_bytes(VALID_FILE)


@settings(max_examples=300, deadline=None)
@given(st.integers(0, len(TEXT) - 1), st.integers(1, 255))
def test_evidence_file_with_any_changed_byte_fails(at: int, xor: int) -> None:
    tampered = TEXT[:at] + bytes([TEXT[at] ^ xor]) + TEXT[at + 1 :]
    try:
        file = evidence_from_bytes(tampered)
    except Refused:
        return
    # Only whitespace may change without invalidating the file.
    assert (
        get_failure_reason(file)
        if file != VALID_FILE
        else not (chr(TEXT[at]) + chr(tampered[at])).strip()
    )


RANDOM_FIELD = st.sampled_from(["epoch", "signer", "kind", "view", "height", "chain", "lane"])


@settings(max_examples=300, deadline=None)
@given(
    st.lists(st.tuples(RANDOM_FIELD, st.integers(0, 10)), max_size=3),
    st.lists(
        st.sampled_from([*CHAINS[2], make_epoch_step(0, 5, SECOND.members, 0, 1, 3)]), max_size=3
    ),
    st.booleans(),
    st.lists(st.tuples(st.integers(0, 10_000), st.integers(1, 255)), max_size=2),
)
def test_mutated_evidence_never_accuses_another_validator(
    fields: list[tuple[str, int]],
    chain: list[EpochStep],
    keep_chain: bool,
    flips: list[tuple[int, int]],
) -> None:
    """Mutate evidence fields and encoded bytes, and omit, repeat or reorder epoch steps."""
    evidence = VALID_FILE.evidence
    for name, value in fields:
        evidence = replace(evidence, **{name: min(value, 4) if name == "kind" else value})
    file = EvidenceFile(evidence, VALID_FILE.epochs if keep_chain else tuple(chain))
    encoded = bytearray(EVIDENCE_FILE.encode(file))
    for offset, mask in flips:
        encoded[offset % len(encoded)] ^= mask
    try:
        decoded = EVIDENCE_FILE.decode(bytes(encoded))
    except Refused:
        return
    if not get_failure_reason(decoded):
        assert (decoded.evidence.signer, decoded.evidence.epoch) == (OFFENDER, 2)
        assert get_signer_name(decoded, GENESIS) == f"m{OFFENDER}"
        assert decoded.epochs == VALID_FILE.epochs


# -- JSON format --


def test_only_whitespace_may_vary_in_evidence_json() -> None:
    document = evidence_to_document(VALID_FILE)
    names = list(document)
    assert (names[0], names[-1]) == ("format", "epochs")
    assert evidence_from_bytes(json.dumps(document).encode()) == VALID_FILE
    reordered = dict(reversed(document.items()))
    for text in (
        json.dumps(reordered),
        json.dumps(document).replace('"version": 1', '"version": 1, "version": 1', 1),
        json.dumps(document | {"epochs": []}),
        json.dumps(document).replace("tally", "\\u0074ally", 1),
        json.dumps({**document, "signer": 9.0}),
    ):
        with pytest.raises(Refused):
            evidence_from_bytes(text.encode())


def test_first_epoch_file_omits_epochs_field() -> None:
    file = EvidenceFile(make_equivocation(3, 0))
    document = evidence_to_document(file)
    assert "epochs" not in document
    with pytest.raises(Refused, match="must be omitted when empty"):
        evidence_from_bytes(json.dumps(document | {"epochs": []}).encode())


def test_epoch_changes_per_file_are_limited() -> None:
    largest_file = EvidenceFile(make_equivocation(9, 2), (FIRST,) * 64)
    assert evidence_from_bytes(evidence_to_bytes(largest_file)) == largest_file
    with pytest.raises(Refused, match="length <= 64"):
        evidence_from_bytes(evidence_to_bytes(replace(largest_file, epochs=(FIRST,) * 65)))
