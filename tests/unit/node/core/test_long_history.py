"""Tests of a network whose validators have rotated their keys far more than 64 times."""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from tallystick import load_genesis
from tallystick.contracts.protocol_levels import LEVELS, NEWEST, level_digest
from tallystick.contracts.state import MEMBERS_KEY
from tallystick.network.proofs.json_format import receipt_to_bytes
from tallystick.network.proofs.quorum_certificates import CertVote
from tallystick.network.proofs.receipt_batches import pack_proofs, unpack_receipts
from tallystick.network.proofs.receipts import EpochStep, Receipt, Status
from tallystick.network.proofs.trust import get_shared_trust
from tallystick.network.proofs.verifier import Verifier, verify_receipt
from tallystick.network.wire.blocks import compute_link
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis, genesis_to_json
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.transactions import ActivateSpare, LiftEpochLimit, RaiseLevel, Ready
from tallystick.network.wire.vote_signing import Phase, ready_message, vote_message
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.messages import CatchUpMessage, EpochsResponse
from tallystick.node.core.replica import Replica
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tallystick.node.maintenance.export.exporter import Exporter
from tallystick.node.maintenance.export.tables import utc_date
from tallystick.node.maintenance.export.verifier import ExportVerifier
from tallystick.node.maintenance.replay.block_export import export_blocks
from tallystick.node.maintenance.replay.history import History as BlockHistory
from tallystick.node.maintenance.verify.findings import Depth
from tallystick.services.books.sync.exported_blocks import ExportedBlocks
from tallystick.services.books.sync.node_history import NodeHistory
from tallystick.services.books.sync.node_selection import NodeSelector
from tallystick.wallet.errors import BadFile
from tallystick.wallet.transport.trust_file import save_trust
from tests.sim.key_rotation import ROTATED_KEYS_FROM, follow_rotations
from tests.unit.node.core.epoch_network import EpochNetwork, settle_transaction
from tests.unit.node.maintenance.export.histories import MemoryBlockSource
from tests.unit.node.maintenance.join.joiners import FakeSnapshotSources, run_join
from tests.unit.node.maintenance.pruning import prune_node
from tests.unit.node.maintenance.sample_ledgers import read_stored_rows, verify_rows
from tests.verifier.conftest import js_verifier  # noqa: F401
from tests.verifier.js_verifier import JsVerifier, encode_base64

DAY_MS = 86_400_000


class RotatingNetwork(EpochNetwork):
    """Four validators with real keys, at the latest level and without an epoch limit."""

    def __init__(self) -> None:
        super().__init__(running=(), real_keys=True, level=1)
        self.make_replica = follow_rotations(Replica)
        for node in range(4):
            self.start(node)
        for level in range(2, NEWEST + 1):
            meaning, until_ms = level_digest(LEVELS[level]), self.now_ms + 60_000
            message = ready_message(self.purse.chain, 0, level, meaning, until_ms)
            ready = (
                Ready(NodeId(node), until_ms, self.keys.sign(node, message)) for node in range(4)
            )
            self.settle(RaiseLevel, 0, level=level, meaning=meaning, ready=tuple(ready))
        self.settle(LiftEpochLimit, 0)
        settle_transaction(self, 0, self.issue())

    @property
    def ledger(self) -> Ledger:
        return self.get_replica(0).ledger

    def settle(self, kind: type, bank: int, **fields: object) -> Receipt:
        raw = self.sign(kind(**(self._common_fields(bank) | fields)), bank)
        receipt = self.get_replica(0).reader.receipt(settle_transaction(self, 0, raw), 0)
        assert receipt.outcome.status == Status.SETTLED, receipt.outcome
        return receipt

    def rotate_next_validator(self) -> None:
        epoch = self.ledger.members.epoch
        if epoch % 4 == 0:
            self.skip_day()
        entry = self.ledger.voters[epoch % 4]
        keys = {
            "vote_key": self.keys.add_key(ROTATED_KEYS_FROM + epoch),
            "tls_key_hash": entry.tls_key_hash,
        }
        self.settle(ActivateSpare, entry.participant, member=entry.id, spare=entry.id, **keys)

    def skip_day(self) -> None:
        self.now_ms += DAY_MS
        self.advance_time(2_000)

    def make_receipt(self) -> Receipt:
        return self.get_replica(0).reader.receipt(settle_transaction(self, 0, self.pay()), 0)

    def forge_step(self, step: EpochStep) -> EpochStep:
        """Return another closing block for the same epoch, signed with its leaked keys."""
        header = replace(step.header, time_ms=step.header.time_ms + 1)
        link, old = compute_link(header, step.result), step.certificate
        position = old.epoch, old.view, old.height, Phase.COMMIT, link, old.parent_link
        message = vote_message(self.purse.chain, 0, *position)
        votes = tuple(
            CertVote(entry.id, self.keys.sign(self.keys.numbers[entry.vote_key], message))
            for entry in self.ledger.get_epoch_step(old.epoch).members.members
        )
        return replace(step, header=header, certificate=replace(old, link=link, votes=votes))


@dataclass
class History:
    network: RotatingNetwork
    receipts: dict[int, Receipt]
    """A payment's receipt from some of the epochs."""
    steps: list[EpochStep]
    first_members_record: bytes

    @property
    def newest(self) -> Receipt:
        return self.receipts[len(self.steps)]

    def load_genesis(self, folder: Path, known_epoch: int) -> Genesis:
        """Write a genesis file and a trust.json that ends at `known_epoch`, and load them."""
        path = folder / "genesis.json"
        path.write_bytes(genesis_to_json(self.network.genesis))
        genesis = load_genesis(path)
        get_shared_trust(genesis).extend(self.steps[:known_epoch])
        save_trust(genesis)
        return load_genesis(path)


@pytest.fixture(
    scope="module",
    params=[
        70,
        pytest.param(1_100, marks=[pytest.mark.long, pytest.mark.timeout(1_200)]),
    ],
)
def history(request: pytest.FixtureRequest) -> History:
    network = RotatingNetwork()
    receipts, members_record = {0: network.make_receipt()}, network.ledger.state.record(MEMBERS_KEY)
    for epoch in range(1, request.param + 1):
        network.rotate_next_validator()
        if epoch in (1, 64, 65, request.param):
            receipts[epoch] = network.make_receipt()
    network.skip_day()  # which closes the last day for an export
    steps = [network.ledger.get_epoch_step(epoch + 1) for epoch in range(request.param)]
    return History(network, receipts, steps, members_record or b"")


def verify_in_both(js_verifier: JsVerifier, folder: Path, receipt: Receipt) -> str:  # noqa: F811
    """Return the failed check's message, or "", after comparing Python's checks to JavaScript's."""
    verdict = verify_receipt(receipt, load_genesis(folder / "genesis.json"))
    files = {name: (folder / f"{name}.json").read_bytes() for name in ("genesis", "trust")}
    network = {name: encode_base64(content) for name, content in files.items()}
    _, result = js_verifier.ask([network, {"receipt": encode_base64(receipt_to_bytes(receipt))}])
    assert [tuple(check.values()) for check in result["checks"]] == [
        (check.name, check.ok, check.sentence) for check in verdict.checks
    ]
    return "" if verdict.failed is None else verdict.failed.sentence


def with_steps(receipt: Receipt, steps: list[EpochStep]) -> Receipt:
    return replace(receipt, block=replace(receipt.block, epochs=tuple(steps)))


def test_receipt_and_membership_record_sizes_stay_bounded(history: History) -> None:
    assert history.receipts[64].block.epochs == tuple(history.steps[:64])
    assert history.newest.block.epochs == tuple(history.steps[-4:])
    # Only the digits of heights and epochs, and the depth of the state tree's paths, can grow.
    sizes = [len(receipt_to_bytes(receipt)) for receipt in (history.receipts[65], history.newest)]
    assert sizes[1] <= sizes[0] + 64 < 25_000
    record = history.network.ledger.state.record(MEMBERS_KEY) or b""
    assert len(record) <= len(history.first_members_record) + 2


def test_receipts_up_to_epoch_64_need_only_the_genesis(history: History) -> None:
    for epoch in (0, 1, 64):
        assert verify_receipt(history.receipts[epoch], replace(history.network.genesis)).paid


def test_receipts_of_every_age_verify_with_current_trust_file(
    history: History,
    tmp_path: Path,
    js_verifier: JsVerifier,  # noqa: F811
) -> None:
    history.load_genesis(tmp_path, len(history.steps) - 4)
    for epoch in (0, 64, 65, len(history.steps)):
        assert verify_in_both(js_verifier, tmp_path, history.receipts[epoch]) == ""


def test_stale_trust_file_error_names_missing_changes_and_update_command(
    history: History,
    tmp_path: Path,
    js_verifier: JsVerifier,  # noqa: F811
) -> None:
    genesis = history.load_genesis(tmp_path, 61)
    assert verify_in_both(js_verifier, tmp_path, history.newest) == (
        f"the validator set changes 62 to {len(history.steps) - 4} are missing from trust.json; "
        "run `tallystick network trust` to fetch them"
    )
    verifier = Verifier(genesis)
    assert not verifier.receipt(history.newest).ok
    verifier.trust.extend(history.steps[61:])
    assert verifier.receipt(history.newest).ok


def test_forged_or_contradictory_epoch_changes_are_refused_with_reason(
    history: History,
    tmp_path: Path,
    js_verifier: JsVerifier,  # noqa: F811
) -> None:
    genesis, steps = history.load_genesis(tmp_path, len(history.steps)), history.steps
    last_epoch, last = len(steps), steps[-1]
    other_members = replace(last, members=replace(steps[0].members, epoch=last_epoch))
    unsigned = replace(
        last, certificate=replace(last.certificate, votes=steps[0].certificate.votes)
    )
    forgeries = {
        "names other members": [*steps[-4:-1], other_members],
        "signature": [*steps[-4:-1], unsigned],
        f"change {last_epoch} contradicts": [*steps[-4:-1], history.network.forge_step(last)],
        "change 2 contradicts": [steps[0], history.network.forge_step(steps[1])],
        "exactly the last 4": steps[-3:],
    }
    for cause, forged_steps in forgeries.items():
        assert cause in verify_in_both(
            js_verifier, tmp_path, with_steps(history.newest, forged_steps)
        )
    with pytest.raises(Refused, match="change 30 contradicts"):
        get_shared_trust(genesis).extend([history.network.forge_step(steps[29])])


def test_altered_or_foreign_trust_file_is_refused_with_cause(
    history: History,
    tmp_path: Path,
    js_verifier: JsVerifier,  # noqa: F811
) -> None:
    history.load_genesis(tmp_path, len(history.steps))
    path = tmp_path / "trust.json"
    document = msgspec.json.decode(path.read_bytes())
    document["epochs"][9]["members"]["members"][0]["vote_key"] = "11" * 32
    path.write_text(msgspec.json.format(msgspec.json.encode(document)).decode(), "utf-8-sig")
    message = verify_in_both(js_verifier, tmp_path, history.newest)
    assert message.startswith("validator set change 10 in trust.json is invalid: the block that")
    for content, cause in (
        (msgspec.json.encode(document | {"genesis": "00" * 32}), "another network"),
        (b'{"format": "tallystick/trust", "ver', "not a valid trust file"),
    ):
        path.write_bytes(content)
        with pytest.raises(BadFile, match=cause):
            load_genesis(tmp_path / "genesis.json")


def test_saving_trust_file_keeps_concurrent_additions(history: History, tmp_path: Path) -> None:
    stale = history.load_genesis(tmp_path, 10)
    history.load_genesis(tmp_path, 66)
    get_shared_trust(stale).add_admission(history.receipts[1])
    save_trust(stale)
    trust = get_shared_trust(load_genesis(tmp_path / "genesis.json"))
    assert (trust.epoch, trust.admissions) == (66, [history.receipts[1]])


def test_batch_across_epochs_restores_each_receipt(history: History, tmp_path: Path) -> None:
    receipts = list(history.receipts.values())
    verifier = Verifier(history.load_genesis(tmp_path, len(history.steps) - 4))
    unpacked = unpack_receipts(pack_proofs(receipts), verifier)
    assert [receipt.block for receipt in unpacked] == [receipt.block for receipt in receipts]


def test_ledger_with_long_history_replays_from_genesis(history: History) -> None:
    rows = read_stored_rows(history.network)
    assert verify_rows(history.network, rows, max(Depth)).findings == ()


def open_blocks(history: History) -> BlockHistory:
    blocks = BlockHistory(history.network.genesis)
    blocks.add_ledger("node", history.network.ledger.store)
    return blocks


def test_audit_export_resumes_and_verifies_after_epoch_64(history: History, tmp_path: Path) -> None:
    genesis = history.network.genesis
    blocks = islice(open_blocks(history).blocks(1), history.network.ledger.height)
    source = MemoryBlockSource([record for *_, record in blocks])
    days = [utc_date(history.steps[epoch - 1].header.time_ms) for epoch in (65, 70)]
    for day in days:
        exporter = Exporter(tmp_path, genesis, source, day)
        exporter.run()
    assert exporter.resumed_at > history.steps[64].header.height
    verifier = ExportVerifier(tmp_path, genesis, days[-1])
    verifier.run()
    assert verifier.verified[-1].last_height >= history.steps[69].header.height


async def test_exported_blocks_fill_a_gap_across_epoch_64(history: History, tmp_path: Path) -> None:
    first, last = history.steps[61].header.height, history.steps[68].header.height + 1
    with (tmp_path / "blocks").open("w+b") as file:
        export_blocks(open_blocks(history), first, last, file)
        nodes = NodeSelector([ExportedBlocks(file, history.steps)])
        source = NodeHistory(history.network.genesis, nodes)
        ranges = await source.fetch_ranges(first, last, history.steps)
    headers = [block.header for block_range in ranges for block in block_range.blocks]
    assert [header.height for header in headers][: last - first + 1] == [*range(first, last + 1)]
    assert {header.epoch for header in headers} == set(range(61, 70))


def iter_served_steps(reader: LedgerReader) -> Iterator[EpochStep]:
    first = 1
    while steps := reader.read_epoch_page(first).epochs:
        yield from steps
        first += len(steps)


def test_new_node_joins_pruned_network_and_serves_every_epoch_change(
    history: History, tmp_path: Path
) -> None:
    """This prunes the shared network, so it comes last."""
    network = history.network
    for _ in range(2):
        network.skip_day()
        network.make_receipt()
    for node in range(4):
        prune_node(network, node, tmp_path)
    assert network.ledger.first > history.steps[-1].header.height

    def forge_page(_: CatchUpMessage, response: CatchUpMessage) -> CatchUpMessage:
        if not isinstance(response, EpochsResponse):
            return response
        first = response.epochs[0]
        forged = replace(
            first, members=replace(history.steps[0].members, epoch=first.members.epoch)
        )
        return EpochsResponse((forged, *response.epochs[1:]))

    store, fetcher = run_join(network, FakeSnapshotSources(network, _1=forge_page))

    assert set(fetcher.dropped_peers) == {1}
    joined = Ledger(network.genesis, store)
    assert joined.state.root == network.ledger.state.root
    for ledger in (joined, network.ledger):
        served = iter_served_steps(LedgerReader(ledger))
        assert [step.header for step in served] == [step.header for step in history.steps]
