"""Searches every combination of lost blocks around a payment's attempts.

`gateway_spec` orders the events, but loses all blocks at once. Here the history is fixed, and each
lookup fails on its own. The operator is truthful, except about later attempts.
"""

from dataclasses import replace
from datetime import date
from itertools import product

import pytest

from tallystick.network.proofs.uetr_ids import list_attempt_ids
from tallystick.services.iso.status import attempts, comparison
from tallystick.services.iso.status.comparison import Evidence, Rival
from tallystick.services.iso.status.lookups import (
    Foreign,
    MarkerUse,
    PaymentUse,
    Remembered,
    Settlement,
    Unavailable,
    Unused,
)
from tallystick.services.iso.status.markers import MissedDate, Refusal
from tests.spec.gateway_spec import HELD, MISSED_DATE, Order, build_message, derive_ids

IDS = list_attempt_ids(derive_ids(Order()).own)[:3]
DAYS = [date(2031, 1, day) for day in (6, 7, 8)]
PAID, MISSED = PaymentUse(Settlement(1, "")), PaymentUse(MISSED_DATE)
REFUSED = MarkerUse(Refusal(IDS[0], "AC01").note)


def list_views(use):
    """Return what the lookup of a transaction can show."""
    return [use, Remembered(use is PAID, ""), Unavailable("")]


def iter_ends(message, id_, history):
    """Yield each id and lookup at which the search can stop, and whether a retry may help."""
    index = IDS.index(id_)
    lookups = [*list_views(history[index]), Unused()]  # a validator may be behind
    markers = list_views(MarkerUse(MissedDate(id_, DAYS[index]).note))
    for lookup, marker in product(lookups, markers):
        step = attempts.follow_attempt(id_, message, lookup, marker)
        if isinstance(step, bytes):
            yield from iter_ends(message, step, history)
        else:
            yield id_, step, lookup == Unused() or Unavailable("") in (lookup, marker)


def iter_attempt_failures():
    """A message of attempt `own` is stored under the id of attempt `stored`, which was missed."""
    for own, stored, last in product(range(3), range(3), (PAID, MISSED)):
        history = [MISSED] * own + [last]
        if stored > own or history[stored] is PAID:
            continue
        message = build_message(Order(day=DAYS[own].isoformat()))
        ends = iter_ends(message, attempts.find_earliest_attempt(message, IDS[stored]), history)
        for (id_, lookup, is_temporary), resolution in product(ends, (None, last is PAID)):
            if id_ < IDS[stored]:
                yield "needs a passed attempt"
            if id_ == IDS[stored] and not isinstance(lookup, Unavailable):
                status = attempts.confirm_rejection(MISSED_DATE, lookup, resolution)
            else:
                is_own = id_ == IDS[own]
                evidence = Evidence(lookup, is_own, is_resolved_as_paid=resolution)
                status = comparison.compare_message(replace(evidence, rival=Rival.STORED)).verdict
            is_listed = status.is_unverifiable and resolution is None
            if not (status.is_final or is_listed or is_temporary):
                yield "no end"
            is_conclusive = status.is_final and status.reason != "AM05"
            if is_conclusive and (status.status == "ACSC") != (last is PAID):
                yield f"false {status.status}"


def iter_resolution_failures():
    """The first attempt is lost, and an operator says "not paid" whatever became of the others."""
    uses = PAID, PaymentUse(HELD), MISSED, REFUSED, Unused()
    for later, has_open_message in product(product(uses, repeat=2), (False, True)):
        may_settle = has_open_message or any(use in uses[:2] for use in later)
        for lookups in product(*map(list_later_views, later)):
            is_known = not any(isinstance(lookup, Unavailable | Foreign) for lookup in lookups)
            objection = attempts.find_unpaid_objection(lookups, has_open_message)
            if may_settle and not objection:
                yield "false RJCT"
            if objection and is_known and not may_settle:
                yield "no end"


def list_later_views(use):
    has_ended = use in (PAID, MISSED, REFUSED)
    return [*(list_views(use) if has_ended else [use, Unavailable("")]), Foreign(b"", (use,))]


def iter_dated_request_failures():
    """An attempt has missed the second day. A message for the third may be on its way."""
    markers = list_views(MarkerUse(MissedDate(IDS[0], DAYS[1]).note))
    for day, marker, unpaid in product(DAYS, markers, ([], DAYS[1:2], DAYS[1:])):
        status = attempts.find_dated_status(MISSED_DATE, day, marker, unpaid)
        if status.is_final and day > DAYS[1] and day not in unpaid:
            yield "false RJCT"
        if not status.is_final and isinstance(marker, Remembered) and day in unpaid:
            yield "no end"


def find_failures():
    return {
        *iter_attempt_failures(),
        *iter_resolution_failures(),
        *iter_dated_request_failures(),
    }


def test_every_message_ends_with_a_true_status_whichever_blocks_are_lost():
    assert find_failures() == set()


def start_at_first_attempt(message, _):
    return message, None


def wait_for_lost_date(id_, message, lookup, marker):
    return id_, message, lookup, Unavailable("") if isinstance(marker, Remembered) else marker


def trust_earlier_lookup(rejection, _, resolution):
    return rejection, MISSED, resolution


def take_resolved_for_unpaid(rejection, lookup, resolution):
    return rejection, lookup, None if resolution is None else False


def trust_operator(_, has_open_message):
    return (), has_open_message


def take_unknown_for_unused(lookups, has_open_message):
    return [lookup for lookup in lookups if lookup != Unavailable("")], has_open_message


def ignore_stored_dates(rejection, day, marker, _):
    return rejection, day, marker, []


def take_lost_date_for_missed(rejection, day, marker, _):
    return rejection, day, marker, [day]


@pytest.mark.parametrize(
    ("module", "name", "distort", "failure"),
    [
        (attempts, "find_earliest_attempt", start_at_first_attempt, "needs a passed attempt"),
        (attempts, "follow_attempt", wait_for_lost_date, "no end"),
        (attempts, "confirm_rejection", trust_earlier_lookup, "false RJCT"),
        (attempts, "confirm_rejection", take_resolved_for_unpaid, "false RJCT"),
        (attempts, "find_unpaid_objection", trust_operator, "false RJCT"),
        (attempts, "find_unpaid_objection", take_unknown_for_unused, "false RJCT"),
        (attempts, "find_dated_status", ignore_stored_dates, "no end"),
        (attempts, "find_dated_status", take_lost_date_for_missed, "false RJCT"),
    ],
)
def test_search_finds_planted_bug(monkeypatch, module, name, distort, failure):
    decide = getattr(module, name)
    monkeypatch.setattr(module, name, lambda *facts: decide(*distort(*facts)))
    assert failure in find_failures()
