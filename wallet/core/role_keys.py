"""Reads the keys that a `[[role]]` table names for its holder."""

import re
from collections.abc import Iterable

from tallystick.network.wire import bounds
from tallystick.network.wire.transactions import NO_ACCOUNT
from tallystick.wallet.core.change_description import GovernanceState, NamedKeys
from tallystick.wallet.core.change_file import Entry, parse_whole_number


def parse_named_keys(entry: Entry) -> NamedKeys | None:
    """Return the keys that a table names, if any. Raises `Refused` if they are malformed."""
    if "keys" not in entry.values:
        if "threshold" in entry.values:
            entry.raise_field_error("threshold", "threshold applies only together with keys")
        return None
    words = entry.values["keys"].lower().replace(",", " ").split()
    hex_keys = {word.removeprefix("0x") for word in words}
    if not hex_keys or not all(re.fullmatch("0[23][0-9a-f]{64}", key) for key in hex_keys):
        entry.raise_field_error(
            "keys", "keys must list the holder's public keys, each as 66 hex digits"
        )
    threshold = 1
    if "threshold" in entry.values:
        threshold = parse_whole_number(
            entry, "threshold", maximum=min(len(hex_keys), bounds.SIGNATURES_MAX)
        )
    elif len(hex_keys) > 1:
        entry.raise_field_error("keys", "add threshold, the number of these keys that must sign")
    return NamedKeys(tuple(sorted(map(bytes.fromhex, hex_keys))), threshold)


def collect_named_keys(entries: Iterable[Entry]) -> dict[str, NamedKeys]:
    """Return the keys that a change file names, by role."""
    return {
        entry.values["role"].lower(): named
        for entry in entries
        if entry.table == "role" and (named := parse_named_keys(entry)) is not None
    }


def check_holder_keys(
    entry: Entry, holder: bytes, named: NamedKeys, state: GovernanceState
) -> None:
    """Raise `Refused` if the holder has other keys. The ledger checks an unreadable account."""
    if holder == NO_ACCOUNT:
        entry.raise_field_error("keys", "a vacant role has no holder: remove keys and threshold")
    account = state.accounts.get(holder)
    if account is not None and (tuple(sorted(account.keys)), account.threshold) != named:
        entry.raise_field_error(
            "keys",
            f"account {holder.hex()} has other keys or another threshold: ask its holder to "
            "check them with `tallystick account show`",
        )
