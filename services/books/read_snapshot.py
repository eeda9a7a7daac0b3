"""One consistent look at the books: a connection, the tables in use, and the block that they show.

    page = await books.ask(history, viewer, account, wanted)

where `history(look, …)` is a plain function whose first argument is the `Look`. Everything in one answer comes from one look, so a
height and the balances beside it always fit.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Concatenate, Final, ParamSpec, TypeVar

from sqlalchemy import Connection, Select, Table, bindparam, select

from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.cache.local_cache import Memory
from tallystick.services.books.database import Database
from tallystick.services.books.tables import FORMAT, GENERATIONS, Tables, tables_of
from tallystick.services.books.view_models import AsOf
from tallystick.services.personal_data.vault import Vault

P = ParamSpec("P")
T = TypeVar("T")

AGAIN_S: Final = 0.02
"""Between two looks for a height that is not there yet."""
WAIT_S: Final = 5.0
"""How long somebody who has just paid waits for the books to come to his receipt."""

_tables = lru_cache(maxsize=4)(tables_of)
_CURRENT: Final = select(GENERATIONS.c.number, GENERATIONS.c.height, GENERATIONS.c.format).where(
    GENERATIONS.c.state == "current"
)
"""Every answer begins with this statement and the next one, so they are made once."""


@lru_cache(maxsize=4)
def _time(blocks: Table) -> Select[Any]:
    return select(blocks.c.time_ms).where(blocks.c.height == bindparam("at"))


@dataclass(frozen=True, slots=True)
class Look:
    """One snapshot of the books."""

    connection: Connection
    tables: Tables
    as_of: AsOf
    genesis: Genesis
    memory: Memory | None = None
    """Answers that were given before; None: none is kept."""
    is_past: bool = False
    """Whether newer blocks are left out on purpose (`asking.as_of`)."""
    vault: Vault | None = None
    """Opens what is about people; None: nothing of it is shown."""
    names_payees: bool = False
    """Whether payments say by name who is paid (`queries.payee_names`)."""


class Books:
    """The books of one network, for whoever asks them."""

    def __init__(
        self,
        database: Database,
        genesis: Genesis,
        memory: Memory | None = None,
        vault: Vault | None = None,
    ) -> None:
        self.database = database
        self.genesis = genesis
        self.memory = memory
        self.vault = vault

    @property
    def keys(self) -> Vault:
        """The vault, for whoever adds or reads what is about people. `OperationalError` where none was opened."""
        if self.vault is None:
            raise OperationalError("the keys of people were not opened here")
        return self.vault

    async def ask(
        self,
        work: Callable[Concatenate[Look, P], T],
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T:
        """`work(look, …)` on the newest state of the books. `Refused(NOT_READY)` while there is none."""

        def run(connection: Connection) -> T:
            return work(self._look(connection), *args, **kwargs)

        return await self.database.read(run)

    async def ask_older(self, work: Callable[[Look], T]) -> T:
        """As `ask`, also on the tables of an earlier release, before this one has made them anew. `work` reads only what all formats have:
        blocks, names and the bytes of changes."""
        return await self.database.read(lambda connection: work(self._look(connection, older=True)))

    async def wait_for(self, height: int) -> None:
        """Return once the books hold this block. `Refused(NOT_READY)` if that takes longer than `WAIT_S`."""
        try:
            async with asyncio.timeout(WAIT_S):
                while (await self.ask(_height)) < height:  # noqa: ASYNC110  # the writer is another process
                    await asyncio.sleep(AGAIN_S)
        except TimeoutError:
            raise Refused(
                RejectReason.NOT_READY, f"The books have not come to block {height} yet."
            ) from None

    def _look(self, connection: Connection, *, older: bool = False) -> Look:
        found = connection.execute(_CURRENT).one_or_none()
        if found is None:
            raise Refused(RejectReason.NOT_READY, "The books have no block yet.")
        if found.format != FORMAT and not (older and found.format < FORMAT):
            sentence = "Another release makes these books anew: ask again when this one has been replaced, too."
            raise Refused(RejectReason.NOT_READY, sentence)
        tables = _tables(found.number)
        time_ms = connection.execute(_time(tables.blocks), {"at": found.height}).scalar()
        as_of = AsOf(found.height, time_ms or 0)
        return Look(connection, tables, as_of, self.genesis, self.memory, vault=self.vault)


def _height(look: Look) -> int:
    return look.as_of.height
