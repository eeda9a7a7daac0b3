"""Validators derive the same feed from recent and stored blocks, and never sign what they lack."""

from types import SimpleNamespace

import msgspec
import pytest
from msgspec.structs import replace

from tallystick.network.proofs.feed_pages import check_feed_block
from tallystick.network.proofs.incoming_findings import CreditFindings, RuleResult
from tallystick.network.wire.errors import Refused
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.sync import feed_builder, feed_index
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tests.books.feeds import FeedNetwork, build_page, iter_pages
from tests.books.ledgers import ALDER, BIRCH, CEDAR, CENTRAL
from tests.books.shards import build_mixed_scenario
from tests.unit.services.books.reported_payments import ledger_with_reports


def test_recent_blocks_give_same_feed_as_stored_blocks(monkeypatch):
    readers, recent_pages, apply = {}, [], Ledger.apply

    def apply_and_serve(ledger, link, certificate):
        layer = apply(ledger, link, certificate)
        reader = readers.setdefault(ledger, LedgerReader(ledger))
        reader.cache_block(layer)
        if ledger.height > 1:  # the first request turns the cache on
            assert reader.create_feed_builder(ALDER, ledger.height, None).add_cached_blocks()
        banks = ALDER, BIRCH, CEDAR, CENTRAL
        recent_pages.extend(build_page(reader, bank, ledger.height) for bank in banks)
        return layer

    monkeypatch.setattr(Ledger, "apply", apply_and_serve)
    ledger = build_mixed_scenario().fake_ledger.ledger
    for bank in (ALDER, BIRCH, CEDAR, CENTRAL):
        stored_blocks = [block for page in iter_pages(ledger, bank) for block in page.blocks]
        assert [page.blocks[0] for page in recent_pages if page.bank == bank] == stored_blocks
        for block in stored_blocks:
            check_feed_block(block)
    assert not readers[ledger].create_feed_builder(ALDER, 2, None).add_cached_blocks()


def test_grouping_of_findings_does_not_reveal_another_banks_finding():
    own = CreditFindings(ALDER, bytes(20), bytes(32), "USD", 5, (RuleResult(100, 3, 0, 5, 1),))
    twice = replace(own, results=own.results * 2)
    for logged in ([twice], [own, replace(own, bank=BIRCH), own]):
        assert feed_builder._select_incoming_findings(SimpleNamespace(incoming=logged), ALDER) == (
            twice,
        )


def test_cosigner_refuses_range_that_matches_no_feed_page(monkeypatch):
    network = FeedNetwork(ledger_with_reports().fake_ledger.ledger, ALDER)
    validator, height = network.validators[0], network.ledger.height
    assert validator.cosign(1, height).summary.last == height
    monkeypatch.setattr(feed_builder, "COSIGNED_OUTCOMES_MAX", 2)
    with pytest.raises(Refused, match="longer than a page"):
        validator.cosign(1, height)


@pytest.mark.parametrize("lost", [{"incoming": b""}, {"findings": ()}])
def test_repaired_validator_refuses_instead_of_omitting_findings(monkeypatch, lost):
    monkeypatch.setattr(feed_index, "LOG_BATCHES_PER_STEP", 1)
    fake_ledger = ledger_with_reports.__wrapped__().fake_ledger
    ledger, height = fake_ledger.ledger, fake_ledger.ledger.height - 3
    damaged_row = msgspec.msgpack.encode(replace(ledger.block(height), **lost))
    ledger.rows.unsaved[schema.height_key(schema.BLOCK, height)] = damaged_row
    reader = LedgerReader(ledger)
    with pytest.raises(Refused) as refusal:
        build_page(reader, ALDER, 1)
    assert refusal.value.facts["whole_from"] > height
    assert len(build_page(reader, ALDER, height + 1).blocks) == 3
