"""Marks the bank's own customer in a message, and both customers of an instant payment.

The fraud service screens a marked party more leniently, so an ambiguous message gets no mark.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from tallystick.services.compliance.screening.hits import ScreenedParty


def mark_customers(
    name: str,
    parties: Sequence[ScreenedParty],
    original: Sequence[ScreenedParty] = (),
    *,
    is_incoming: bool = False,
    is_instant: bool = False,
) -> tuple[ScreenedParty, ...]:
    """Return the parties of a message with this name, and of the `original` that it returns."""
    own_role, other_role = ("creditor", "debtor") if is_incoming else ("debtor", "creditor")
    if name.startswith("pacs.004"):  # its roles can be those of either direction
        customer = _find_only_party(original, other_role)
        return tuple(
            replace(party, is_own=True)
            if customer and party.identity == customer.identity
            else party
            for party in (*parties, *original)
        )
    marked = {}
    if own := _find_only_party(parties, own_role):
        marked[own] = replace(own, is_own=True, is_instant=is_instant)
    if is_instant and (other := _find_only_party(parties, other_role)):
        marked[other] = replace(other, is_instant=True)
    return *(marked.get(party, party) for party in parties), *original


def _find_only_party(parties: Sequence[ScreenedParty], role: str) -> ScreenedParty | None:
    """Return the party with a role, unless there are several or it has another role too."""
    holders = [party for party in parties if role in party.role.split(", ")]
    return holders[0] if len(holders) == 1 and holders[0].role == role else None
