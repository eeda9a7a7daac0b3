"""Runs the books service's block follower alone: `python -m … NETWORK_FOLDER DATABASE`."""

import asyncio
import sys
from pathlib import Path

from tallystick.services.books.config import BooksConfig
from tallystick.services.books.sync.block_follower import follow
from tallystick.services.db.connections import SqliteDatabase


def make_config(folder: Path) -> BooksConfig:
    """Return a minimal configuration. The follower reads only the network file."""
    unused = folder / "network.json"
    return BooksConfig(
        network=folder / "network.json",
        token=folder / "tokens" / "regulator.jwt",
        tls_key=unused,
        tls_certificate=unused,
        jwks=unused,
    )


if __name__ == "__main__":
    folder, database = map(Path, sys.argv[1:])
    asyncio.run(follow(make_config(folder), SqliteDatabase(database), asyncio.Event()))
