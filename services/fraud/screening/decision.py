"""Decides whether a payment is clear. No other module can create a screening result."""

from collections.abc import Iterable, Mapping
from dataclasses import InitVar, dataclass
from typing import Final, NamedTuple

from tallystick.common.errors import invariant
from tallystick.services.compliance.screening.hits import HitState, ListMatch, ScreenedParty
from tallystick.services.fraud.screening.loaded_lists import LoadedLists

_TOKEN: Final = object()


class Evidence(NamedTuple):
    """What matching found for one payment."""

    lists: bytes
    matches: dict[ScreenedParty, tuple[ListMatch, ...]]
    is_complete: bool
    """Whether every party that needs a name had one."""


@dataclass(frozen=True, slots=True)
class ScreeningResult:
    """The result for one payment. Get one from `decide_payment`."""

    token: InitVar[object]
    is_hit: bool
    lists: bytes
    """The digest of the lists that were used."""
    is_possible_match: bool = False
    """Whether there is a hit, and no reviewer has confirmed it."""

    def __post_init__(self, token: object) -> None:
        invariant(token is _TOKEN, "a screening result was created outside decide_payment")


def collect_evidence(
    lists: LoadedLists, parties: Iterable[ScreenedParty], is_complete: bool
) -> Evidence:
    """Match a payment's parties, whose free text must already be expanded."""
    matches = {party: entries for party in parties if (entries := lists.find_matches(party))}
    return Evidence(lists.digest, matches, is_complete)


def decide_payment(
    evidence: Evidence, states: Mapping[ScreenedParty, HitState], are_lists_current: bool
) -> ScreeningResult | None:
    """Return a payment's result, or None if it is not screened.

    A payment is clear only if all its parties were matched against the lists in force, and officers
    have cleared every match. A match that is not in `states` is open.
    """
    if uncleared := {states.get(party, "open") for party in evidence.matches} - {"cleared"}:
        return ScreeningResult(_TOKEN, True, evidence.lists, "confirmed" not in uncleared)
    if evidence.is_complete and are_lists_current:
        return ScreeningResult(_TOKEN, False, evidence.lists)
    return None


def is_clear(result: ScreeningResult | None) -> bool:
    """Return whether a payment was screened and has no hit."""
    return result is not None and not result.is_hit
