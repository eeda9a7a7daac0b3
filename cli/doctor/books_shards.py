"""Checks that the books instances in a network file cover every bank."""

from pathlib import Path

from tallystick.cli.doctor.findings import Finding, error_finding, ok_finding, warning_finding
from tallystick.wallet.errors import BadFile
from tallystick.wallet.transport.network_file import NetworkFile

_SUBJECT = "books shards"


def diagnose_shards(path: Path) -> Finding:
    """Return the finding for the `book_shards` of a network file."""
    try:
        network = NetworkFile.load(path)
    except BadFile as error:
        return error_finding("network file", error.message)
    if not network.book_shards:
        return ok_finding(
            _SUBJECT,
            "none are listed" + (", and full books serve every bank" if network.books else ""),
        )
    covered = {bank for shard in network.book_shards for bank in shard.banks}
    missing = ", ".join(
        participant.name
        for participant in network.genesis.participants
        if participant.id not in covered
    )
    if not missing:
        return ok_finding(_SUBJECT, f"all {len(covered)} banks have a shard")
    fix = "add each to a shard's `banks`, in books.toml and under `book_shards`, and rebuild it"
    if network.books:
        return warning_finding(_SUBJECT, f"no shard covers {missing}; full books serve them", fix)
    return error_finding(_SUBJECT, f"no shard covers {missing}, and no full books are listed", fix)
