"""Replace each stopped payment's state by the facts from which it is now derived.

The previous revision has already locked out the releases that read the state.
"""

import sqlalchemy as sa
from alembic import op

revision = "stop_facts"
down_revision = "upgrade_confirmations"

_NUMBER = sa.BigInteger().with_variant(sa.Integer, "sqlite")
_SEIZE = 17
"""The stored kind of a `Seize` transaction."""
_ENDED = 3
"""The stored state of a message that has its final response."""
_UNKNOWN_BLOCKS = 2**31
"""More blocks than the books can show, so that a release waits for `sent_until_ms`."""

_NEW_COLUMNS = (
    ("last_phase", sa.String(24), "blocking"),
    ("revision", _NUMBER, "0"),
    ("sent_blocks", _NUMBER, "0"),
    ("released_ms", _NUMBER, None),
    ("return_message", sa.LargeBinary, None),
)
_OLD_COLUMNS = ("state", "is_waived", "lacks_order", "approved_action", "first_approver")
_STOPPED = sa.table(
    "screening_stopped",
    *map(sa.column, ("digest", "account", "payer", "payment", "stopped_ms", "due_ms", "is_manual")),
    *(sa.column(name, type_) for name, type_, _ in _NEW_COLUMNS),
    *map(sa.column, _OLD_COLUMNS),
)
_MESSAGES = sa.table("iso_messages", *map(sa.column, ("number", "key", "state")))
_REQUESTS = sa.table("screening_requests", sa.column("key"), sa.column("commitment"))


def upgrade() -> None:
    connection, stopped = op.get_bind(), _STOPPED.c
    for name, type_, default in _NEW_COLUMNS:
        column = sa.Column(name, type_, nullable=default is None, server_default=default)
        op.add_column(_STOPPED.name, column)
    rows = sa.update(_STOPPED)
    connection.execute(rows.values(due_ms=1, sent_blocks=_UNKNOWN_BLOCKS))
    is_touched = _select_blocked_or_seized(connection)
    released = rows.where(_select_released_credits() | _select_released_debits(is_touched))
    connection.execute(released.values(released_ms=stopped.stopped_ms))
    finished = rows.where(stopped.released_ms.is_not(None), ~is_touched)
    connection.execute(finished.values(last_phase="released", due_ms=None))
    _record_returns(connection)
    op.drop_index("screening_stopped_state", _STOPPED.name, if_exists=True)
    for name in _OLD_COLUMNS:
        op.drop_column(_STOPPED.name, name)
    op.create_index("screening_stopped_phase", _STOPPED.name, ["last_phase"])
    # A request with lost names had the complement of its bank, which hid it from release 0.4.0.
    op.execute("UPDATE screening_requests SET bank = -1 - bank WHERE bank < 0")


def _select_released_credits() -> sa.ColumnElement[bool]:
    """A credit whose message is still undelivered has not left, unless it is credited by hand."""
    stopped, key = _STOPPED.c, _REQUESTS.c.key
    undelivered_ids = sa.select(sa.func.substr(key, 1, 20), sa.func.substr(key, 21, 32))
    undelivered_ids = undelivered_ids.where(_REQUESTS.c.commitment.is_not(None))
    is_undelivered = sa.tuple_(stopped.payer, stopped.payment).in_(undelivered_ids)
    return (stopped.state == "released") & (stopped.is_manual.is_(True) | ~is_undelivered)


def _select_released_debits(is_touched: sa.ColumnElement[bool]) -> sa.ColumnElement[bool]:
    """An outgoing payment has left if its hits are cleared and nothing holds it any more.

    A stored RJCT proves no refund, because a gateway without `safe_refunds` also sent it for a hit.
    """
    is_open = _MESSAGES.c.key == _STOPPED.c.payment, _MESSAGES.c.state != _ENDED
    hits = sa.table("screening_hits", sa.column("id"), sa.column("state")).c
    links = sa.table("screening_blocked", sa.column("digest"), sa.column("hit")).c
    has_hit = links.digest == _STOPPED.c.digest, links.hit == hits.id, hits.state != "cleared"
    is_held = is_touched | sa.exists().where(*is_open) | sa.exists().where(*has_hit)
    return (_STOPPED.c.state == "ended") & ~is_held


def _select_blocked_or_seized(connection: sa.Connection) -> sa.ColumnElement[bool]:
    """Without indexed restrictions, every amount may be, and the fraud service finds out."""
    tables = sa.inspect(connection).get_table_names()
    current = sa.text("SELECT number FROM generations WHERE state = 'current'")
    name = f"restrictions_{connection.scalar(current)}" if "generations" in tables else ""
    if name not in tables:
        return sa.true()
    names = "subject", "reference", "amount_minor", "ended", "kind"
    blocks = sa.table(name, *map(sa.column, names)).c
    return sa.exists().where(
        blocks.subject == _STOPPED.c.account,
        blocks.reference == _STOPPED.c.digest,
        (blocks.ended.is_(None) & (blocks.amount_minor > 0)) | (blocks.kind == _SEIZE),
    )


def _record_returns(connection: sa.Connection) -> None:
    """Each order had only the first attempt, whose id is `pacs.004`, a zero, and the UETR.

    If the hub's message has that id, it is displaced or, once paid, raises the alert.
    """
    stopped = _STOPPED.c
    is_ordered = stopped.state.in_(("return_due", "return_sent")) & stopped.lacks_order.is_not(True)
    query = sa.select(stopped.digest, stopped.payment).where(is_ordered)
    for digest, payment_id in connection.execute(query).all():
        return_id = b"pacs.004" + bytes(8) + bytes(payment_id)[16:]
        row = sa.update(_STOPPED).where(stopped.digest == bytes(digest))
        connection.execute(row.values(return_message=return_id))
