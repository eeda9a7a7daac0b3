"""Creates a bank's root keys, takes them offline, and signs approval files with them.

The keys are encrypted, or in a SoftHSM token, under a random password that exists only in this
process. A command receives it in a file without a name. Going offline moves the keystores or the
token to a folder that no settings file refers to, and that has no access token.
A service can therefore neither find the keys nor use a copy of them.
"""

import secrets
import shutil
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from localnet.consortium import Party, RootKeys
from localnet.network import run_tallystick
from servers.softhsm import SoftHsm
from tallystick.deploy.sandbox.founding import create_keystore

ROOT_TOKEN = "root"  # noqa: S105  # the label of a PKCS#11 token


@dataclass(slots=True)
class RootKeySafe:
    """One bank's root keys. They are in `ceremony_folder` or in `hsm` until `take_offline`."""

    ceremony_folder: Path
    offline_folder: Path
    hsm: SoftHsm | None = None
    password: str = field(default_factory=lambda: secrets.token_urlsafe(18))
    offline_keys: RootKeys = field(default_factory=RootKeys)

    def create_keys(self, count: int) -> RootKeys:
        """Create `count` keys, and return how the founding commands reach them."""
        self.ceremony_folder.mkdir(parents=True, mode=0o700)
        labels = [f"root-{number}" for number in range(1, count + 1)]
        if self.hsm is None:
            for label in labels:
                create_keystore(self.ceremony_folder / f"{label}.json", self.password)
            return RootKeys(_list_keystores(self.ceremony_folder), self.password)
        self.hsm.create_token(ROOT_TOKEN)
        self.password = self.hsm.pin_file(ROOT_TOKEN).read_text()
        self.hsm.pin_file(ROOT_TOKEN).unlink()
        uris = [self.hsm.uri(ROOT_TOKEN, label).partition("&pin-source")[0] for label in labels]
        keys = RootKeys(uris, self.password, self.hsm.environment)
        for uri in uris:
            _run_with_keys(self.ceremony_folder, keys, "keys", "new", uri)
        return keys

    def take_offline(self, party: Party) -> None:
        """Move the keys to the offline folder, and make the party forget their password."""
        self.offline_folder.parent.mkdir(exist_ok=True)
        self.ceremony_folder.rename(self.offline_folder)
        for name in ("genesis.json", "network.json"):
            shutil.copy(party.folder / name, self.offline_folder)
        if self.hsm is None:
            self.offline_keys = RootKeys(_list_keystores(self.offline_folder), self.password)
        else:
            offline_hsm = SoftHsm.create(self.offline_folder / "hsm")
            self.hsm.move_token(ROOT_TOKEN, offline_hsm)
            sources = party.root_keys.sources
            self.offline_keys = RootKeys(sources, self.password, offline_hsm.environment)
        party.root_keys = RootKeys(variables=party.root_keys.variables)

    def sign(self, approval_file: Path) -> None:
        """Carry an approval file to the offline folder, sign it with each key, and return it."""
        keys = self.offline_keys
        copy = Path(shutil.copy(approval_file, self.offline_folder / "approval.json"))
        for source in keys.sources:
            command = "approval", "sign", copy.name, "--keystore", source
            _run_with_keys(self.offline_folder, keys, *command)
        copy.replace(approval_file)


def _list_keystores(folder: Path) -> Sequence[str]:
    return sorted(map(str, folder.glob("root-*.json")))


def _run_with_keys(folder: Path, keys: RootKeys, *args: str) -> None:
    run_tallystick(folder, *args, variables=keys.variables, password=keys.password)
