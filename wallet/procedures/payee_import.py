"""Adds the lines of a payee file to the bank's directory, in batches."""

from collections.abc import Mapping, Sequence

from tallystick.wallet.core.payee_file import PayeeFile, PayeeLine
from tallystick.wallet.core.payment_columns import LineError
from tallystick.wallet.history.payees import AddedPayees, Payees


async def import_batches(
    file: PayeeFile,
    batches: Sequence[Sequence[PayeeLine]],
    options: Mapping[str, bool],
    directory: Payees,
) -> tuple[AddedPayees, list[LineError]]:
    """Return the totals of the batches up to the first with errors, and those errors."""
    added = known = replaced = 0
    errors: list[LineError] = []
    for batch in batches:
        result = await directory.add([line.texts for line in batch], **options)
        added += result.added
        known += result.known
        replaced += result.replaced
        errors += (
            file.make_error(batch[conflict.place].line, conflict.field, conflict.sentence)
            for conflict in result.wrong
        )
        if errors:
            break
    return AddedPayees(added, known, replaced), errors
