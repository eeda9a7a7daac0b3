"""Tests that expiry windows close identically on all validators, across restarts, catch-up and
pending blocks, and that non-inclusion proofs can be built from storage.
"""

import pytest
from msgspec.structs import replace

from tallystick.common.errors import InvariantError
from tallystick.network.proofs import trust, verifier
from tallystick.network.proofs.expiry_windows import (
    OPEN_WINDOW,
    WINDOWS_KEY,
    WINDOWS_MARK,
    WindowsMark,
    decode_window_record,
    window_key,
    window_start,
)
from tallystick.network.proofs.non_inclusion import NonInclusionProof, verify_absence
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transfer
from tallystick.network.wire.transactions.codec import encode
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.schema import window_row_key
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.core.replica_network import STEADY, ReplicaNetwork

WINDOW_MS = 5_000
LEAVES_PER_BLOCK = 3
"""The number of leaves hashed per block, which is also the block's transaction limit."""


@pytest.fixture
def replicas(monkeypatch: pytest.MonkeyPatch) -> ReplicaNetwork:
    """Return a network that produces an idle block every second, so that windows advance."""
    replicas = ReplicaNetwork(
        parameters=replace(
            STEADY,
            window_ms=WINDOW_MS,
            idle_block_ms=1_000,
            block_transactions_max=LEAVES_PER_BLOCK,
        )
    )
    monkeypatch.setattr(trust, "verify_vote", replicas.keys.verify)
    replicas.submit_one(0, replicas.issue(amount_minor=20_000))
    return replicas


def read_windows_mark(replicas: ReplicaNetwork, node: int = 0) -> WindowsMark:
    return WINDOWS_MARK.decode(replicas.get_replica(node).ledger.state.record(WINDOWS_KEY) or b"")


def window_start_ms(transaction: Transfer) -> int:
    return window_start(transaction.valid_until_ms, WINDOW_MS)


def prove_absence(
    replicas: ReplicaNetwork, unordered: Transfer, node: int = 0
) -> NonInclusionProof:
    """Fetch the non-inclusion proof for `unordered` from `node` and verify it."""
    digest = verifier.Verifier(replicas.genesis).digest(unordered)
    reader = replicas.get_replica(node).reader
    proof = reader.prepare_absence_proof(
        unordered.account, unordered.id, digest, unordered.valid_until_ms
    )()
    absence = NonInclusionProof(1, encode(unordered), digest, proof)
    verification = verify_absence(absence, replicas.genesis)
    assert verification.ok, verification.failed
    return absence


def get_proof_refusal(replicas: ReplicaNetwork, transaction: Transfer) -> RejectReason:
    with pytest.raises(Refused) as exc_info:
        prove_absence(replicas, transaction)
    return exc_info.value.reason


def assert_nodes_agree(replicas: ReplicaNetwork) -> None:
    roots = {replicas.get_replica(node).ledger.state.root for node in range(4)}
    assert len(set(replicas.heights())) == len(roots) == 1
    assert [box.halted for box in replicas.nodes.values()] == [None] * 4


def test_unordered_payment_is_proven_absent_after_window_closes(replicas: ReplicaNetwork) -> None:
    unordered = replicas.transfer()
    paid = replicas.transfer(valid_until_ms=unordered.valid_until_ms)
    replicas.submit_one(0, replicas.sign(paid, 0))
    assert (
        get_proof_refusal(replicas, unordered) is RejectReason.NOT_FOUND
    )  # the payment can still be ordered
    replicas.advance_time(60_000 + 2 * WINDOW_MS)
    for node in range(4):
        assert prove_absence(replicas, unordered, node).proof.window is not None
    assert get_proof_refusal(replicas, paid) is RejectReason.ALREADY_ORDERED


def test_empty_window_yields_non_inclusion_proof(replicas: ReplicaNetwork) -> None:
    unordered = replicas.transfer(valid_until_ms=replicas.now_ms + 30_000)
    replicas.advance_time(30_000 + 2 * WINDOW_MS)
    assert prove_absence(replicas, unordered).proof.window is None


def test_copy_signed_with_wrong_key_is_recorded_in_expiry_window(replicas: ReplicaNetwork) -> None:
    unordered = replicas.transfer()
    ledger = replicas.get_replica(0).ledger
    forged_copy = replicas.bodies.check(replicas.sign(unordered, 2))
    assert isinstance(forged_copy, CheckedBody)
    layer = ledger.execute(ledger.link, ledger.time_ms, NodeId(0), [forged_copy])
    assert (
        len(layer.changes.rejected_without_id) == 1
    )  # admission would refuse it, but a malicious leader can order it
    ledger_copy = copy_ledger(replicas)
    finalize_blocks(ledger_copy, [[forged_copy]])
    close_due_windows(ledger_copy, unordered.valid_until_ms + 2 * WINDOW_MS)
    record = decode_window_record(
        ledger_copy.state.record(window_key(window_start_ms(unordered))) or b""
    )
    assert record.count > 0
    rows = [
        ledger_copy.rows.get(window_row_key(window_start_ms(unordered), number)) or b""
        for number in range(2)
    ]
    assert any(verifier.Verifier(replicas.genesis).digest(unordered) in row for row in rows)


def test_backlog_of_expiry_windows_is_closed_after_outage(replicas: ReplicaNetwork) -> None:
    """Seven windows contain more leaves than one block can hash. Each lost payment eventually gets
    its proof.
    """
    unordered = []
    for index in range(7):
        until_ms = replicas.now_ms + 30_000 + index * WINDOW_MS
        unordered.append(replicas.transfer(valid_until_ms=until_ms))
        replicas.submit(
            0, *[replicas.pay(valid_until_ms=until_ms) for _ in range(LEAVES_PER_BLOCK - 1)]
        )
    replicas.run_until_idle()
    replicas.now_ms += 500_000  # simulate an outage
    replicas.advance_time(1_000)
    lagging_mark = read_windows_mark(replicas)
    assert lagging_mark.oldest_ms < lagging_mark.current_ms
    assert {get_proof_refusal(replicas, payment) for payment in unordered[3:]} == {
        RejectReason.NOT_FOUND
    }
    replicas.advance_time(15_000)
    assert read_windows_mark(replicas).oldest_ms >= window_start_ms(unordered[-1]) + WINDOW_MS
    for payment in unordered:
        proof = prove_absence(replicas, payment).proof
        assert proof.window is not None
        assert proof.window.count >= LEAVES_PER_BLOCK - 1
    assert_nodes_agree(replicas)


def test_restarted_validator_resumes_closing_window_at_saved_cursor(
    replicas: ReplicaNetwork,
) -> None:
    until_ms = replicas.now_ms + 30_000
    for _ in range(5):
        replicas.submit(
            0, *[replicas.pay(valid_until_ms=until_ms) for _ in range(LEAVES_PER_BLOCK)]
        )
    replicas.run_until_idle()
    while not read_windows_mark(replicas, 2).hashed:
        replicas.advance_time(1_000)
    assert read_windows_mark(replicas, 2).hashed % LEAVES_PER_BLOCK == 0
    replicas.crash(2)
    replicas.start(2)
    replicas.run_until_idle()
    replicas.advance_time(20_000)
    assert_nodes_agree(replicas)
    assert read_windows_mark(replicas, 2).hashed == 0
    assert (
        decode_window_record(
            replicas.get_replica(2).ledger.state.record(
                window_key(window_start(until_ms, WINDOW_MS))
            )
            or b""
        ).count
        == 15
    )


def test_lagging_validator_closes_same_windows(replicas: ReplicaNetwork) -> None:
    unordered = replicas.transfer()
    replicas.crash(3)
    for _ in range(4):
        replicas.submit(0, *[replicas.pay() for _ in range(LEAVES_PER_BLOCK)])
        replicas.advance_time(WINDOW_MS)
    replicas.advance_time(80_000)
    replicas.start(3)
    replicas.run_until_idle()
    replicas.advance_time(5_000)
    assert_nodes_agree(replicas)
    assert (
        prove_absence(replicas, unordered, 3).proof.window
        == prove_absence(replicas, unordered, 0).proof.window
    )


# -- pending blocks --


def copy_ledger(replicas: ReplicaNetwork) -> Ledger:
    """Return a copy of node 0's ledger."""
    return Ledger(replicas.genesis, MemoryStore(replicas.get_node(0).store.snapshot()))


def check_bodies(replicas: ReplicaNetwork, *transactions: bytes) -> list[CheckedBody]:
    checked = [replicas.bodies.check(raw) for raw in transactions]
    return [body for body in checked if isinstance(body, CheckedBody)]


def finalize_blocks(
    ledger: Ledger, blocks: list[list[CheckedBody]], at_ms: int | None = None
) -> None:
    """Execute and finalize `blocks` in order."""
    for bodies in blocks:
        time_ms = ledger.time_ms if at_ms is None else at_ms
        layer = ledger.execute(ledger.link, time_ms, NodeId(0), bodies)
        ledger.apply(layer.link, ledger.blocks.certificate)  # type: ignore[arg-type]


def close_due_windows(ledger: Ledger, at_ms: int) -> None:
    """Finalize empty blocks at time `at_ms` until all due windows are closed."""
    while True:
        finalize_blocks(ledger, [[]], at_ms)
        windows_mark = WINDOWS_MARK.decode(ledger.state.record(WINDOWS_KEY) or b"")
        if (
            windows_mark.oldest_ms == windows_mark.current_ms
            and windows_mark.current_ms == window_start(at_ms, WINDOW_MS)
        ):
            return


def test_uncommitted_blocks_compute_same_window_root(replicas: ReplicaNetwork) -> None:
    """Hashing starts before any entry of the window is certified. The entries are in pending
    layers, and each branch has its own.
    """
    until_ms = replicas.now_ms + 2_000
    blocks = [
        check_bodies(
            replicas, *[replicas.pay(valid_until_ms=until_ms) for _ in range(LEAVES_PER_BLOCK)]
        )
        for _ in range(3)
    ]
    late_ms = window_start(until_ms, WINDOW_MS) + WINDOW_MS
    times = [*[replicas.now_ms] * 3, *[late_ms] * 5]

    def run_chain(final_after: int) -> list[bytes]:
        """Return the block hashes of a run that keeps `final_after` blocks pending above the
        certified state.
        """
        ledger, block_hashes = copy_ledger(replicas), []
        parent = ledger.link
        for time_ms, bodies in zip(times, [*blocks, *[[]] * 5], strict=True):
            layer = ledger.execute(parent, time_ms, NodeId(0), bodies)
            parent = layer.link
            block_hashes.append(layer.link)
            if len(block_hashes) > final_after:
                ledger.apply(
                    block_hashes[len(block_hashes) - 1 - final_after], ledger.blocks.certificate
                )  # type: ignore[arg-type]
        record = ledger.layered_state(parent).record(window_key(window_start(until_ms, WINDOW_MS)))
        assert decode_window_record(record or b"").count == 3 * LEAVES_PER_BLOCK
        return [bytes(link) for link in block_hashes]

    assert run_chain(0) == run_chain(1) == run_chain(2) == run_chain(4) == run_chain(8)


def test_each_branch_hashes_own_window_entries(replicas: ReplicaNetwork) -> None:
    until_ms = replicas.now_ms + 2_000
    first_bodies, second_bodies = (
        check_bodies(replicas, replicas.pay(valid_until_ms=until_ms)) for _ in range(2)
    )
    late_ms = window_start(until_ms, WINDOW_MS) + WINDOW_MS
    ledger, key = copy_ledger(replicas), window_key(window_start(until_ms, WINDOW_MS))

    def close_branch_window(bodies: list[CheckedBody]) -> bytes:
        parent = ledger.link
        for time_ms, block_bodies in ((ledger.time_ms, bodies), (late_ms, []), (late_ms, [])):
            parent = ledger.execute(parent, time_ms, NodeId(0), block_bodies).link
        return ledger.layered_state(parent).record(key) or b""

    assert (
        len(
            {
                close_branch_window(first_bodies),
                close_branch_window(second_bodies),
                close_branch_window([*first_bodies, *second_bodies]),
            }
        )
        == 3
    )
    assert close_branch_window(first_bodies) == close_branch_window(first_bodies)


def test_corrupt_consumed_transaction_row_raises_invariant_error(replicas: ReplicaNetwork) -> None:
    until_ms = replicas.now_ms + 2_000
    start_ms = window_start(until_ms, WINDOW_MS)
    replicas.submit(0, *[replicas.pay(valid_until_ms=until_ms) for _ in range(2)])
    replicas.run_until_idle()
    rows = replicas.get_node(0).store.snapshot()
    key = window_row_key(start_ms, 0)
    blocks = OPEN_WINDOW.decode(rows[schema.RECORD + window_key(start_ms)]).blocks
    rows[key] = rows[key][:-1] + bytes([rows[key][-1] ^ 1])
    ledger = Ledger(replicas.genesis, MemoryStore(rows))
    with pytest.raises(InvariantError, match="do not match its record"):
        close_due_windows(ledger, start_ms + 2 * WINDOW_MS)
    assert blocks >= 1
