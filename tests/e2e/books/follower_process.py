"""Runs the books service's block follower alone: `python -m … NETWORK_FOLDER DATABASE_URL`."""

import asyncio
import sys
from pathlib import Path

from tallystick.services.books.sync.block_follower import follow
from tallystick.services.runtime.books_config import BooksConfig
from tallystick.services.sql.connections import open_database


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
    folder, url = sys.argv[1:]
    asyncio.run(follow(make_config(Path(folder)), open_database(url), asyncio.Event()))
