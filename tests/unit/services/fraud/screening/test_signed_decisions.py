"""An insider with tokens, the settings or the database cannot free money or weaken screening."""

import msgspec
import pytest
from msgspec.structs import replace
from sqlalchemy import delete, insert, select, update

from tallystick.common.errors import OperationalError
from tallystick.network.wire.errors import Refused
from tallystick.services.compliance.cases import signed_changes
from tallystick.services.compliance.cases.actions import CaseAction
from tallystick.services.compliance.cases.queries import load_case_file
from tallystick.services.compliance.restores.screening_state import (
    merge_screening_state,
    read_lists_and_hits,
)
from tallystick.services.compliance.screening import hits, lists, signed_log
from tallystick.services.compliance.screening.policy import (
    Acceptance,
    Appointment,
    Batch,
    Delisting,
    Entry,
    Policy,
    Release,
    Settings,
    Start,
)
from tallystick.services.compliance.screening.releases import build_clearance
from tallystick.services.database.tables.screening import HITS, LISTS, LOG
from tallystick.services.fraud.screening import signature_check
from tallystick.services.fraud.screening.embargoes import read_embargoes, replace_embargoes
from tallystick.services.fraud.screening.entries import ListEntry, encode_entries
from tallystick.services.fraud.screening.list_import import remove_list
from tallystick.services.fraud.screening.log_setup import update_log
from tallystick.wallet.core.screening_statements import compute_change_id, compute_statement_digest
from tests.books.ledgers import ALDER
from tests.books.reviewers import sign, sign_change
from tests.unit.services.fraud.screening.review_desk import (
    EVE,
    MALLORY,
    OFFICER,
    OLGA,
    OMAR,
    OTHERS,
    SETTINGS,
    desk,
)
from tests.unit.services.fraud.screening.screening_bank import VARNIK
from tests.unit.services.fraud.screening.screening_requests import bank, parties

__all__ = ["bank", "desk", "parties"]  # fixtures


async def test_clearance_needs_two_reviewers_keys_and_outlives_their_departure(desk):
    await desk.clear(OLGA)
    for signer, message in ((OLGA, "already signed"), (EVE, "not a reviewer's")):
        with pytest.raises(Refused, match=message):
            await desk.clear(signer)
    with pytest.raises(Refused, match="not a reviewer's"):
        await desk.decide("no hex")
    assert await desk.is_hit()
    await desk.clear(OMAR)
    await desk.set_up((EVE, MALLORY))
    await desk.sweep()
    assert await desk.is_hit() is False


async def test_ended_hit_of_a_credit_does_not_void_its_partys_clearance(desk):
    await desk.clear(OLGA, OMAR)
    ids = await desk.read(lambda connection: connection.scalars(select(HITS.c.id)).all())
    (hit,) = await desk.read(hits.load_hits, desk.bank.vault, ALDER, ids)
    await desk.write(hits.add_hit, desk.bank.vault, ALDER, hit.party, (), 1, bytes(hits.ID_BYTES))
    await desk.execute(update(HITS).values(state="cleared"))
    assert await desk.is_hit() is False


async def test_history_names_a_signer_who_is_not_the_tokens_holder(desk):
    keys = {"Olga": OLGA.key, "Omar Lindt": OMAR.key}
    await desk.write(update_log, desk.bank.vault, ALDER, SETTINGS, keys, desk.pin)
    await desk.clear(OLGA, OMAR)
    case = await desk.bank.books.run_query(load_case_file, OFFICER, 1)
    texts = {event.text for event in case.history if event.text}
    assert texts == {"Checked.", "(Signed with the key of Omar Lindt.) Checked."}


async def test_removed_reviewers_first_signature_is_void(desk):
    await desk.clear(OLGA)
    await desk.set_up((OMAR, EVE))
    await desk.clear(OMAR)
    assert await desk.is_hit()


@pytest.mark.parametrize("tables", [(HITS,), (HITS, LOG)], ids=["row", "row and log"])
async def test_clearance_cannot_be_replayed_after_a_confirmation(desk, tables):
    signature, _ = await desk.clear(OLGA, OMAR)
    put_back = await desk.save(*tables)
    await desk.decide(action=CaseAction.CONFIRM_HIT)
    assert await desk.is_hit()
    with pytest.raises(Refused, match="has changed"):
        await desk.decide(signature)
    await put_back()
    assert await desk.is_hit() is None
    await desk.sweep()
    assert await desk.is_hit()
    await desk.clear(OLGA, OMAR)
    assert await desk.is_hit() is False


async def test_edited_row_and_self_appointed_reviewers_clear_nothing(desk):
    await desk.execute(update(HITS).values(state="cleared", decided_ms=1))
    assert await desk.is_hit() is None
    await desk.sweep()
    await desk.write(
        signed_log.append_entry, ALDER, Appointment({"E": EVE.key, "M": MALLORY.key}, b"")
    )
    assert await desk.is_hit()  # an instance with the old pin goes on until a new key signs
    await desk.clear(EVE, MALLORY)
    assert await desk.is_hit() is None
    await desk.set_up()
    assert await desk.is_hit() is None


async def test_small_removals_add_up_against_the_signed_allowance(desk):
    await desk.set_up(removal_allowance=2)
    await desk.bank.import_list(*OTHERS)
    assert await desk.is_hit()  # the allowance is not signed yet
    await desk.bank.import_list(VARNIK, *OTHERS)
    await desk.approve()
    for count in (2, 1):
        await desk.bank.import_list(VARNIK, *OTHERS[:count])
        assert (await desk.read(lists.list_versions))[0].entries == count + 1
    await desk.bank.name(desk.parties.twin, "Zandovar")
    await desk.bank.import_list(*OTHERS[:2])
    assert await desk.is_hit()
    assert await desk.bank.is_hit(desk.parties.own, desk.parties.twin)
    assert (await desk.approve()).names == ["VARNIK, Oskel (7)"]
    await desk.bank.import_list(*OTHERS[:2])
    assert await desk.is_hit() is False
    await desk.bank.import_list(VARNIK, *OTHERS)
    await desk.bank.import_list(OTHERS[0])
    assert await desk.is_hit()  # the signatures covered only the earlier listing


async def test_unsigned_removals_never_keep_out_a_new_entry(desk):
    await desk.set_up()
    fillers = [ListEntry(f"F{n}", "organization", f"Tolvermere {n}") for n in range(24)]
    for count in (24, 16, 8):
        await desk.bank.import_list(VARNIK, *fillers[:count])
    await desk.bank.name(desk.parties.twin, "Zandovar")
    await desk.bank.import_list(VARNIK, OTHERS[1])
    assert await desk.bank.is_hit(desk.parties.own, desk.parties.twin)
    assert (await desk.read(lists.list_versions))[0].entries == 1 + len(OTHERS + fillers)


async def test_truncated_list_is_refused_while_a_removal_waits(desk):
    fillers = [ListEntry(f"F{n}", "organization", f"Tolvermere {n}") for n in range(24)]
    for count in (24, 23):
        await desk.bank.import_list(*fillers[:count])
    with pytest.raises(OperationalError, match="has 12 entries, but the one in force has 23"):
        await desk.bank.import_list(*fillers[:12])
    await desk.bank.import_list(*fillers[:13])


async def test_removals_and_corrections_are_listed_apart(desk):
    renamed, renumbered = replace(OTHERS[0], name="Quarnwyck"), replace(OTHERS[1], id="Z2")
    await desk.bank.import_list(replace(VARNIK, birth_dates=("1962",)), renamed, renumbered)
    change = await desk.approve()
    assert change.removals == ["Tolvermere (Tolvermere)"]
    assert change.corrections == [
        "VARNIK, Oskel (7) is now listed as VARNIK, Oskel, with another type, date of birth or country",
        "Quarnwick (Quarnwick) is now listed as Quarnwyck",
        "Zandovar (Zandovar) now has the id Z2",
    ]


async def test_logged_release_with_invalid_signatures_clears_nothing(desk):
    (hit,) = await desk.read(hits.list_uncleared_hits, desk.bank.vault, ALDER)
    for change in build_clearance(hit), Batch([build_clearance(hit)]):
        statement = (await desk.read(signed_log.read_policy, ALDER)).build_statement(change)
        signatures = [bytes.fromhex(sign(signer, statement))[:64] for signer in (OLGA, OLGA, EVE)]
        await desk.write(signed_log.append_entry, ALDER, change, *signatures)
        await desk.execute(update(HITS).values(state="cleared", decided_ms=1))
        assert await desk.is_hit() is None
        await desk.sweep()
        assert await desk.is_hit()


async def test_unused_unsigned_clearance_is_undone_within_the_interval(desk, monkeypatch):
    monkeypatch.setattr(signature_check, "monotonic", lambda: 0)
    await desk.sweep()
    await desk.execute(update(HITS).values(state="cleared", decided_ms=1))
    monkeypatch.setattr(signature_check, "monotonic", lambda: signature_check.SWEEP_INTERVAL_S)
    await desk.sweep()
    assert (await desk.read(hits.count_hits, ALDER))["open"] == 1


async def test_altered_entry_counts_as_a_removal_but_a_new_alias_does_not(desk):
    for change, count in (
        ({"name": "Nobody"}, 1),
        ({"kind": "vessel"}, 1),
        ({"birth_dates": ("1900",)}, 1),
        ({"aliases": ("Oz",), "remarks": "Moved."}, 0),
    ):
        put_back = await desk.save(LISTS, LOG)
        await desk.bank.import_list(replace(VARNIK, **change), *OTHERS)
        assert len(await desk.read(signed_log.list_proposals, ALDER)) == count
        assert await desk.is_hit()
        await put_back()


async def test_list_or_embargo_is_removed_only_with_signatures(desk):
    for countries in ("IR KP", "CU KP"):
        await desk.write(replace_embargoes, ALDER, [countries], 1)
    assert await desk.read(read_embargoes, ALDER) == ["CU", "IR", "KP"]
    declined = await desk.approve(OLGA, None)
    await desk.write(replace_embargoes, ALDER, ["CU KP"], 1)
    assert (await desk.approve()).statement != declined.statement
    await desk.write(replace_embargoes, ALDER, ["CU KP"], 1)
    assert await desk.read(read_embargoes, ALDER) == ["CU", "KP"]
    for signer in (OLGA, OMAR):
        assert not await desk.write(remove_list, ALDER, "test", 1)
        await desk.approve(signer)
    assert await desk.write(remove_list, ALDER, "test", 1)


async def test_list_that_was_edited_in_the_database_clears_nothing(desk):
    content, digest = encode_entries(tuple(OTHERS))
    await desk.execute(update(LISTS).values(content=content, digest=digest))
    assert await desk.is_hit()
    await desk.restart()
    assert await desk.is_hit() is None
    await desk.bank.import_list(VARNIK, *OTHERS)
    assert await desk.is_hit()


async def test_weaker_settings_apply_only_once_signed(desk):
    await desk.set_up(screening_threshold=100)
    desk.pin = ""
    await desk.restart(100, require_payee_name=False)
    assert await desk.is_hit()
    assert await desk.bank.is_hit(desk.parties.own, desk.parties.twin) is None
    await desk.approve()
    assert await desk.is_hit() is False


async def end_log(desk):
    """Store the entry with which reviewers turned `four_eyes` off under release 0.6.0."""
    await desk.write(sign_change, ALDER, replace(SETTINGS, four_eyes=False))
    desk.pin = next(reversed((await desk.read(signed_log.read_policy, ALDER)).pins))


async def remove_log(desk):
    """Leave the database of a bank that never had `four_eyes`."""
    await desk.execute(delete(LOG))
    desk.pin = ""


@pytest.mark.parametrize("lose_log", [end_log, remove_log])
async def test_without_a_log_hits_are_found_and_none_can_be_cleared(desk, lose_log):
    await lose_log(desk)
    await desk.restart()
    for signature in "", sign(OLGA, "Anything."):
        with pytest.raises(Refused, match=r"not been started.*fraud screening set-reviewers"):
            await desk.decide(signature)
    assert await desk.is_hit()
    await desk.decide(action=CaseAction.CONFIRM_HIT)
    await desk.set_up()
    await desk.clear(OLGA, OMAR)
    assert await desk.is_hit() is False


@pytest.mark.parametrize("lose_log", [end_log, remove_log])
async def test_stored_unsigned_clearance_counts_once_the_log_has_adopted_it(
    desk, lose_log, monkeypatch
):
    await lose_log(desk)
    await desk.execute(update(HITS).values(state="cleared", decided_ms=1))
    await desk.restart()
    assert await desk.is_hit() is None
    assert desk.bank.screener.status.errors == {"screening payments": signed_log.NOT_STARTED}
    await desk.sweep()
    assert (await desk.read(hits.count_hits, ALDER))["cleared"] == 1
    await desk.set_up()
    monkeypatch.setattr(signed_log, "_VERIFIED", {})  # every entry is replayed
    await desk.sweep()
    assert await desk.is_hit() is False

    # The adoption ends with a confirmation, like a signed clearance.
    await desk.decide(action=CaseAction.CONFIRM_HIT)
    await desk.execute(update(HITS).values(state="cleared"))
    assert await desk.is_hit() is None


async def test_signed_clearance_of_an_ended_log_does_not_outlive_its_reversal(desk):
    await desk.clear(OLGA, OMAR)
    await end_log(desk)
    await desk.restart()
    await desk.decide(action=CaseAction.CONFIRM_HIT)  # which the ended log does not record
    put_back = await desk.save(HITS)
    await desk.execute(update(HITS).values(state="cleared"))
    assert await desk.is_hit() is None
    await put_back()
    await desk.set_up()
    await desk.execute(update(HITS).values(state="cleared"))
    assert await desk.is_hit() is None


async def test_stored_unsigned_first_approval_is_no_signature(desk):
    await remove_log(desk)
    await desk.execute(update(HITS).values(first_approver="an officer"))
    await desk.set_up()
    (hit,) = await desk.read(hits.list_uncleared_hits, desk.bank.vault, ALDER)
    assert hit.first_approver is None
    await desk.clear(OMAR)
    assert await desk.is_hit()


async def test_stored_proposal_to_end_the_log_cannot_be_signed(desk):
    ending = replace(SETTINGS, four_eyes=False)
    statement = (await desk.read(signed_log.read_policy, ALDER)).build_statement(ending)
    await desk.write(signed_log.add_signature, ALDER, ending, sign(OLGA, statement))
    assert await desk.read(signed_changes.list_changes, ALDER) == []
    second = compute_change_id(statement), sign(OMAR, statement)
    with pytest.raises(Refused, match="No such change"):
        await signed_changes.decide_change(desk.bank.books, OFFICER, *second, 2)


@pytest.mark.parametrize("damage", ["deleted", "unsigned entry", "other pin"])
async def test_lost_log_is_replaced_only_with_signatures(desk, damage):
    await desk.clear(OLGA, OMAR)
    policy = await desk.read(signed_log.read_policy, ALDER)
    if damage == "deleted":
        await desk.execute(delete(LOG))
    elif damage == "other pin":
        desk.pin = "ab"
    else:
        content = msgspec.msgpack.encode(Entry(Settings(), [], policy.head))
        await desk.execute(insert(LOG).values((ALDER, policy.length + 1, "", content)))
    await desk.restart()
    assert await desk.is_hit() is None
    await desk.set_up()
    pin, desk.pin = desk.pin, ""
    await desk.restart()
    assert await desk.is_hit() is None
    desk.pin = pin
    for signer in (OLGA, OMAR):
        assert "test (4)" in (await desk.approve(signer)).statement
        await desk.set_up()
    await desk.sweep()
    assert await desk.is_hit()


@pytest.mark.parametrize("is_store_lost", [False, True])
async def test_restore_voids_earlier_signatures(desk, is_store_lost):
    restore_backup = await desk.save(HITS, LOG)
    signature, _ = await desk.clear(OLGA, OMAR)
    if is_store_lost:
        await restore_backup()
    else:
        await desk.set_up(screening_threshold=75)  # the backup lacks the new pin
    old_state = await desk.read(read_lists_and_hits)
    await restore_backup()
    await desk.write(merge_screening_state, desk.bank.vault, old_state)
    await desk.bank.import_list(VARNIK, *OTHERS)
    assert await desk.is_hit()
    with pytest.raises(Refused, match="has changed"):
        await desk.decide(signature)
    await desk.execute(update(HITS).values(state="cleared", decided_ms=1))
    assert await desk.is_hit() is None


def test_statements_never_change_because_stored_signatures_cover_them():
    policy = Policy()
    policy.append(msgspec.msgpack.encode(Entry(Start({}, Settings(True), {}, {}, b""))))
    removals = Delisting("un", None), Delisting("un", [("1", "A", "0")])
    changes = Settings(), Settings(True, 90), Acceptance(), *removals, Release("Clear.", b"")
    digests = (compute_statement_digest(policy.build_statement(change)) for change in changes)
    assert [digest.hex()[:16] for digest in digests] == [
        "db98132ef02a9220",
        "2666bb9833cfb53a",
        "cf8df0ac66ef783a",
        "a5083abf0184e5f1",
        "f97cb8a7f3b4548d",
        "8a92497cd1c855f0",
    ]
