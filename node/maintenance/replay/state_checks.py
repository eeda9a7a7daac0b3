"""Checks a state against certified data, and describes how it differs from a re-executed one."""

from collections.abc import Iterator
from contextlib import suppress

from tallystick.contracts.state import Account
from tallystick.network.proofs.merkle import Peaks
from tallystick.network.proofs.quorum_certificates import Verify
from tallystick.network.wire.errors import InvariantError, Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.node.core.ledger import schema
from tallystick.node.core.ports import Store
from tallystick.node.maintenance.replay.state_snapshots import TABLES, Head, LiveRows
from tallystick.node.maintenance.verify.checked_reads import Damaged, account_row
from tallystick.node.maintenance.verify.reexecution import differing
from tallystick.node.maintenance.verify.validator_sets import Epochs


def verified_epochs(genesis: Genesis, head: Head, height: int, check_vote: Verify) -> Epochs:
    """Verify from genesis that `head` is a certified block at `height`, and return the validator
    sets. Raises `Damaged` otherwise.
    """
    epochs, horizon, certificate = Epochs(genesis, check_vote), head.horizon, head.certificate
    if horizon.header.height != height:
        raise Damaged(f"it contains the state of block {horizon.header.height}")
    numbers = [step.members.epoch for step in head.epochs]
    if len(numbers) != horizon.epoch or numbers != list(range(1, len(numbers) + 1)):
        raise Damaged("its list of validator sets is incomplete")
    claimed = certificate.commits, certificate.epoch, certificate.height, certificate.link
    if claimed != (True, horizon.header.epoch, height, horizon.link):
        raise Damaged("its certificate is not for its block")
    try:
        for step in head.epochs:
            epochs.follow(step)
        epochs.check(certificate)
        Peaks(horizon.first, horizon.peaks)
    except Refused as refused:
        raise Damaged(f"it has an invalid certificate: {refused.detail}") from None
    except InvariantError:
        raise Damaged("its history tree does not match its height") from None
    return epochs


def differences(claimed: Store, executed: Store, live: LiveRows) -> Iterator[str]:
    """Yield a description of each live row in which a claimed state differs from the true one."""
    for table in TABLES:
        for key, theirs, ours in differing(claimed, executed, table):
            if ours is not None and not live.has(key, ours):
                if theirs is None:
                    continue
                ours = None
            if theirs is None:
                yield f"{_name(key)} is missing"
            elif ours is None:
                yield f"{_name(key)} is stored, but re-execution does not produce it"
            else:
                yield f"{_name(key)} {_difference(key, theirs, ours)}"


def _name(key: bytes) -> str:
    table, name = key[:1], key[1:]
    if table == schema.ACCOUNT:
        return f"account {name.hex()}"
    if table == schema.TAKEN:
        return f"the used id {name[20:].hex()} of account {name[:20].hex()}"
    if table == schema.REJECTED:
        return f"the rejected transaction {name.hex()}"
    if table == schema.CONSUMED and len(name) == 16:
        start_ms, number = schema.row_in(name)
        return f"row {number} of the expiry window at {start_ms} ms"
    kind, slash, rest = name.partition(b"/")
    if kind.replace(b"-", b"").isalpha():
        return f"the record {(kind + slash).decode()}{rest.hex()}"
    return f"the record {name.hex()}"


def _difference(key: bytes, theirs: bytes, ours: bytes) -> str:
    if key[:1] == schema.ACCOUNT:
        with suppress(Damaged, Refused):
            stored, true = _balances(theirs), _balances(ours)
            for asset in sorted(stored.keys() | true.keys()):
                if stored.get(asset, 0) != true.get(asset, 0):
                    return (
                        f"has a balance of {stored.get(asset, 0)} minor units of {asset!r}, but "
                        f"re-execution gives {true.get(asset, 0)}"
                    )
    return "differs from the result of re-execution"


def _balances(stored: bytes) -> dict[str, int]:
    row = account_row(stored)
    return dict(Account.decode(row.value, row.seed).balances)
