"""How messages call an account that has no IBAN and no number of its bank's own: the bank's number on the ledger and the account's among its
accounts, as in `2-17`. It fits where 40 hex digits do not, and leads back to them without a look anywhere.
"""

import re
from typing import Final

from tallystick.network.wire.genesis import account_id, chain_of, genesis_hash
from tallystick.network.wire.ids import ParticipantId
from tallystick.services.books.read_snapshot import Look

_NUMBER: Final = re.compile(r"([0-9]{1,10})-([0-9]{1,18})")
_PARTICIPANT_MAX: Final = 2**32 - 1


def number_of(participant: int, serial: int) -> str:
    """What messages call the account."""
    return f"{participant}-{serial}"


def account_numbered(look: Look, number: str) -> bytes | None:
    """The ledger account that has such a number, whether it exists or not; None if the text is none."""
    found = _NUMBER.fullmatch(number)
    if found is None or int(found[1]) > _PARTICIPANT_MAX:
        return None
    chain = chain_of(genesis_hash(look.genesis))
    return account_id(chain, ParticipantId(int(found[1])), int(found[2]))
