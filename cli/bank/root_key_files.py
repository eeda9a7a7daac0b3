"""Finds the files that give access to a bank's root keys, without opening any of them."""

from pathlib import Path
from typing import Final

from tallystick.cli.founding.party_folder import PartyFolder
from tallystick.cli.systemd.service_requirements import list_key_files
from tallystick.common.key_source import parse_key_source

WALLETS: Final = "wallets"
"""The subfolder in which `network describe` generates the root key and the governor key."""


def list_root_key_files(folder: Path) -> list[Path]:
    """Return the keystores and PIN files of the root and governor keys that exist on this machine.

    Keys outside `wallets` are known only if they were passed to `network describe`.
    """
    paths = sorted((folder / WALLETS).glob("*.keystore.json"))
    if (folder / "party.json").exists():
        party = PartyFolder.load(folder).settings
        for source in filter(None, (*party.keystores, party.governor_keystore)):
            paths += list_key_files(parse_key_source(source, Path(party.working_directory)))
    return [path.resolve() for path in paths if path.exists()]
