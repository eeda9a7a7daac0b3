"""Describes a validator set change in words, from the transaction alone."""

from collections.abc import Iterator
from typing import TypeAlias

from tallystick.network.wire.transactions import ActivateSpare, ChangeMembers, LiftEpochLimit
from tallystick.wallet.core.change_description import NameFormatter

ValidatorChange: TypeAlias = ChangeMembers | ActivateSpare
"""The transactions that change the validator set. A key rotation is an `ActivateSpare`."""

LIFT_LIMIT_EFFECT = (
    "This permanently permits more than 64 validator set changes. After the 65th, wallets and "
    "verifiers that support only protocol level 6 or earlier refuse all new receipts, and offline "
    "verification needs trust.json."
)


def describe_validator_change(
    change: ValidatorChange | LiftEpochLimit, names: NameFormatter
) -> Iterator[str]:
    """Yield a sentence for each part of the change, each followed by the keys that it installs.

    A leaving validator appears by id only: ids are reused, so its name cannot be known offline.
    """
    if isinstance(change, LiftEpochLimit):
        yield LIFT_LIMIT_EFFECT
        return
    if isinstance(change, ActivateSpare):
        if change.spare == change.member:
            yield f"Give validator {change.member} new keys. Its current vote key is retired."
        else:
            yield (
                f"Replace validator {change.member} with the node that has the spare id "
                f"{change.spare}. The keys of validator {change.member} are retired."
            )
        yield from _describe_keys(change, change.spare, change.vote_key, change.tls_key_hash)
        return
    for node_id in change.leaving:
        yield f"Remove validator {node_id}. Its keys are retired."
    for entry in change.joining:
        operator = names.label_bank(entry.participant)
        yield f"Add validator {entry.id}, named {entry.name}, operated by {operator}."
        yield from _describe_keys(change, entry.id, entry.vote_key, entry.tls_key_hash)
    for spare in change.spares:
        yield (
            f"Approve the spare id {spare.id}, with which {names.label_bank(spare.participant)} "
            "can replace its validator without further approval."
        )


def _describe_keys(
    change: ValidatorChange, node_id: int, vote_key: bytes, tls_key_hash: bytes
) -> Iterator[str]:
    yield f"  vote key        {vote_key.hex()}"
    yield f"  TLS key hash    {tls_key_hash.hex()}"
    for entry in change.checkpoint_keys:
        if entry.member == node_id:
            yield f"  checkpoint key  {entry.key.hex()}"
