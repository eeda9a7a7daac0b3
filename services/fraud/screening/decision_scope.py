"""Says which parties and list entries a decision on a hit covers. Anything else is a new hit."""

from tallystick.services.compliance.screening.hits import (
    FREEZE_MATCH,
    Hit,
    ListMatch,
    ScreenedParty,
)
from tallystick.services.fraud.screening.entries import compute_fingerprint
from tallystick.services.fraud.screening.normalization import normalize_name


def sort_name_words(name: str) -> str:
    """Return a name without what matching ignores: order, case, accents, titles and legal forms."""
    return " ".join(sorted(word.text for word in normalize_name(name).words))


def identify_party(party: ScreenedParty) -> tuple[str, str, str]:
    """Return what must be equal for a decision on one party to apply to another. Only an account
    shows that two spellings mean the same party.
    """
    if party.has_account and (words := sort_name_words(party.name)):
        return words, party.mark, party.birth_date
    return party.identity


def covers_match(hit: Hit, match: ListMatch) -> bool:
    """Return whether a hit has this version of a list entry, under this id or another."""
    if hit.is_freeze and match.key == FREEZE_MATCH.key:
        return True
    return any(known.key == match.key or _has_only_new_id(known, match) for known in hit.matches)


def _has_only_new_id(known: ListMatch, match: ListMatch) -> bool:
    if not match.content or (known.list_name, known.details) != (match.list_name, match.details):
        return False
    return compute_fingerprint(known.entry_id, match.content) == known.fingerprint
