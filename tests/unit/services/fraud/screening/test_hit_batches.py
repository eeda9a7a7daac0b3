"""Officers sort hits and decide them together, and decided hits then cost nothing."""

import tracemalloc

import msgspec
import pytest
from sqlalchemy import update

from tallystick.network.wire.errors import Refused
from tallystick.services.compliance.cases import hit_batches, hit_queue
from tallystick.services.compliance.cases.actions import CaseAction, CaseChange, change_case
from tallystick.services.compliance.cases.closing import close_cleared_cases
from tallystick.services.compliance.cases.filing import file_alerts
from tallystick.services.compliance.cases.hit_queries import list_waiting_batches
from tallystick.services.compliance.cases.hit_queue import HitOrder, list_open_hits
from tallystick.services.compliance.cases.queries import CaseQuery, list_cases
from tallystick.services.compliance.cases.views import CaseOutcome
from tallystick.services.compliance.restores.screening_state import (
    merge_screening_state,
    read_lists_and_hits,
)
from tallystick.services.compliance.screening import hits, policy, signed_log
from tallystick.services.compliance.screening.hits import ScreenedParty
from tallystick.services.database.tables.screening import LOG
from tallystick.services.fraud.screening.hit_alerts import Finding, record_findings
from tallystick.services.sql import batches, row_spool
from tests.books.ledgers import ALDER
from tests.books.reviewers import sign
from tests.unit.services.fraud.screening.review_desk import OFFICER, OLGA, OMAR, desk
from tests.unit.services.fraud.screening.screening_bank import screening_bank
from tests.unit.services.fraud.screening.screening_requests import parties

__all__ = ["desk", "parties"]  # fixtures


@pytest.fixture
async def bank(parties, database, tmp_path):
    async with screening_bank(database, parties.fake_ledger, tmp_path) as instance:
        yield instance


async def add_hits(desk, count):
    """Open hits without payments, each in its own case. Return their findings and ids."""
    lists = desk.bank.screener.lists[ALDER]
    named = [ScreenedParty("Zandovar", "payee", f"number:BANKFRPP/{n + 1}") for n in range(count)]
    findings = [Finding(ALDER, party, lists.find_matches(party), None) for party in named]
    await desk.write(record_findings, desk.bank.vault, findings, 1)
    queued = await list_queue(desk)
    return findings, [item.hit.id.hex() for item in queued if item.hit.party in named]


async def list_queue(desk, order=HitOrder.OLDEST):
    await file_alerts(desk.bank.books, 1)
    return (await desk.read(list_open_hits, desk.bank.vault, ALDER, order)).hits


async def clear_batch(desk, ids, signer, signed_ids=None):
    review = await desk.read(hit_batches.review_batch, desk.bank.vault, ALDER, signed_ids or ids)
    decision = hit_batches.BatchDecision(ids, True, "Namesakes.", sign(signer, review.statement))
    return await hit_batches.decide_batch(desk.bank.books, OFFICER, decision, 2)


async def list_open_cases(desk):
    await close_cleared_cases(desk.bank.books, 3)
    page = await desk.bank.books.run_query(list_cases, OFFICER, CaseQuery(), 3)
    return sorted(case.number for case in page.cases)


async def test_each_reviewer_signs_a_full_batch_once(desk):
    findings, ids = await add_hits(desk, 100)
    with pytest.raises(Refused, match="1 to 100"):
        await clear_batch(desk, [*ids, ids[0]], OLGA)
    assert await clear_batch(desk, ids, OLGA) == 100
    (waiting,) = await desk.read(list_waiting_batches, ALDER)
    assert await clear_batch(desk, waiting.hits[::-1], OMAR) == 0
    await desk.clear(OLGA, OMAR)
    states = await desk.read(desk.bank.screener.read_party_states, findings[::33])
    assert set(states.values()) == {"cleared"}
    assert await list_queue(desk) == await desk.read(list_waiting_batches, ALDER) == []


async def test_signature_covers_exactly_its_hits_until_one_is_decided(desk):
    await add_hits(desk, 2)
    queued = await list_queue(desk, HitOrder.WEAKEST)
    assert [item.hit.party.name for item in queued] == ["Oskel Varnick", "Zandovar", "Zandovar"]
    ids = [item.hit.id.hex() for item in queued]
    await clear_batch(desk, ids, OLGA)
    with pytest.raises(Refused, match="already signed"):
        await clear_batch(desk, ids, OLGA)
    with pytest.raises(Refused, match="has changed"):
        await clear_batch(desk, ids, OMAR, ids[1:])
    await desk.decide(action=CaseAction.CONFIRM_HIT)
    assert await desk.read(list_waiting_batches, ALDER) == []
    with pytest.raises(Refused, match="no open hit"):
        await clear_batch(desk, ids, OMAR, ids[1:])
    assert await clear_batch(desk, ids[1:], OMAR) == 2


async def test_pages_reach_every_hit_in_every_order(desk, monkeypatch):
    await add_hits(desk, 4)
    monkeypatch.setattr(hit_queue, "SORTED_MAX", 3)
    monkeypatch.setattr(hit_queue, "BATCH_HITS_MAX", 2)
    for order in HitOrder:
        ids, offset = [], 0
        while offset is not None:
            page, _, offset = await desk.read(list_open_hits, desk.bank.vault, ALDER, order, offset)
            ids += [item.hit.id for item in page]
        assert len(ids) == len(set(ids)) == 5


async def test_cleared_hit_is_found_behind_a_page_of_open_ones(desk, monkeypatch):
    await add_hits(desk, 2)
    last_id = max(item.hit.id for item in await list_queue(desk))
    await desk.bank.database.write(hits.update_hit, last_id, state="cleared")
    monkeypatch.setattr(hits, "VALUES_PER_QUERY_MAX", 2)

    def list_pages(connection, bank):
        return [list(page) for page in hits.iter_cleared_pages(connection, bank)]

    assert await desk.read(list_pages, ALDER) == [[], [last_id]]
    assert await desk.read(list_pages, ALDER + 1) == [[], []]


async def test_case_closes_unless_it_has_a_note_or_an_unfinished_payment(desk):
    await add_hits(desk, 4)
    books, queued = desk.bank.books, {item.case_number: item for item in await list_queue(desk)}
    await change_case(books, OFFICER, 2, CaseChange(CaseAction.NOTE, "Odd invoices."), 2)
    for signer, numbers in (OLGA, [1, 2, 3, 4, 5]), (OMAR, [1, 2]):
        await clear_batch(desk, [item.hit.id.hex() for item in queued.values()], signer)
        assert await list_open_cases(desk) == numbers
    # A program that does not expect the closing can still decide the case or reverse its hit.
    closing = CaseChange(CaseAction.DECIDE, "Done.", outcome=CaseOutcome.NOT_SUSPICIOUS)
    await change_case(books, OFFICER, 3, closing, 4)
    reversal = CaseChange(CaseAction.CONFIRM_HIT, "News.", alert=queued[4].alert)
    await change_case(books, OFFICER, 4, reversal, 4)
    await change_case(books, OFFICER, 5, CaseChange(CaseAction.NOTE, "Odd invoices."), 4)
    assert await list_open_cases(desk) == [1, 2, 4, 5]


async def test_restore_asks_for_a_decision_only_before_the_partys_next_payment(desk, monkeypatch):
    findings, ids = await add_hits(desk, 3)
    for signer in OLGA, OMAR:
        await clear_batch(desk, ids, signer)
    assert await list_open_cases(desk) == [1]
    with monkeypatch.context() as patch:
        for module in batches, hits, row_spool:
            patch.setattr(module, "VALUES_PER_QUERY_MAX", 2)
        patch.setattr(row_spool, "MEMORY_BYTES_MAX", 1)
        patch.delattr(hits, "_CONTENT")  # no hit is decrypted
        replaced = await desk.read(read_lists_and_hits)
        await desk.write(merge_screening_state, desk.bank.vault, replaced)
    await desk.write(record_findings, desk.bank.vault, findings, 6)  # as rescreening does
    assert (len(await list_queue(desk)), await list_open_cases(desk)) == (1, [1])
    states = await desk.read(desk.bank.screener.read_party_states, findings)
    assert set(states.values()) == {"open"}
    payment = findings[0]._replace(request_key=bytes(52))
    await desk.write(record_findings, desk.bank.vault, [payment], 7)
    assert [item.hit.party.name for item in await list_queue(desk)] == ["Zandovar", "Oskel Varnick"]


async def test_start_verifies_no_clearance_until_it_is_used(desk, monkeypatch):
    await desk.clear(OLGA, OMAR)
    monkeypatch.setattr(signed_log, "_VERIFIED", {})
    with monkeypatch.context() as patch:
        patch.delattr(policy, "_verify_signature")
        await desk.restart()
        await desk.sweep()
    assert await desk.is_hit() is False


async def test_entry_that_is_edited_after_the_start_permits_nothing(desk):
    await desk.clear(OLGA, OMAR)
    assert await desk.is_hit() is False
    state = await desk.read(signed_log.read_policy, ALDER)
    await desk.execute(update(LOG).filter_by(number=state.length).values(content=b"edited"))
    assert await desk.is_hit() is None
    await desk.sweep()
    assert await desk.is_hit()


def test_log_keeps_under_a_hundred_bytes_for_each_decision():
    def append(change, *signatures):
        state.append(msgspec.msgpack.encode(policy.Entry(change, [*signatures], state.head)))

    state, sentences = policy.Policy(), [f"Clear {number}." for number in range(2_000)]
    append(policy.Start({}, policy.Settings(True), {}, {}, b""))
    tracemalloc.start()
    for sentence in sentences:
        append(policy.Release(sentence, bytes(32)), bytes(64), bytes(64))
    append(policy.Revocation(sentences[1:]))
    size, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert size < 100 * 2 * len(sentences)
    assert list(filter(state.has_release, sentences)) == sentences[:1]
