"""Short account numbers for messages about accounts that have no IBAN or bank-assigned number.

A number such as `2-17` consists of the bank's participant id and the account's serial number. It
fits in fields that are too short for the 40 hex digits of an account id, and converts back to the
id without a lookup.
"""

import re
from typing import Final

from tallystick.network.wire.genesis import account_id, chain_of, genesis_hash
from tallystick.network.wire.ids import ParticipantId
from tallystick.services.database.read_snapshot import ReadSnapshot

_NUMBER: Final = re.compile(r"([0-9]{1,10})-([0-9]{1,18})")
_PARTICIPANT_MAX: Final = 2**32 - 1


def short_account_number(participant: int, serial: int) -> str:
    """Return the short account number to use in messages, such as `2-17`."""
    return f"{participant}-{serial}"


def parse_short_account_number(snapshot: ReadSnapshot, number: str) -> bytes | None:
    """Return the account id for a short account number, or None if `number` is malformed.

    The account need not exist.
    """
    match = _NUMBER.fullmatch(number)
    if match is None or int(match[1]) > _PARTICIPANT_MAX:
        return None
    chain = chain_of(genesis_hash(snapshot.genesis))
    return account_id(chain, ParticipantId(int(match[1])), int(match[2]))
