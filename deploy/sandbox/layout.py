"""The folders, ports and people of a sandbox."""

from dataclasses import dataclass
from pathlib import Path
from shlex import quote
from typing import Final, Self

import msgspec

from tallystick.common.atomic_files import write_output
from tallystick.common.errors import OperationalError
from tallystick.deploy.bank.layout import HUB_TOKEN, BankFolder
from tallystick.deploy.sandbox import founding
from tallystick.deploy.sandbox.founding import HOST
from tallystick.hub import HubClient
from tallystick.hub.samples import CREDITOR, DEBTOR
from tallystick.node.storage.folder_lock import is_folder_locked

STATE_FILE: Final = "sandbox.json"
BASE_PORT: Final = 7800
CENTRAL_BANK, OWN_BANK, OTHER_BANK = PARTIES = "central-bank", "bank-a", "bank-b"
STAFF: Final = {
    **dict.fromkeys(founding.APPROVERS, "approver"),
    founding.TREASURER: "treasurer",
    **dict.fromkeys(founding.OFFICERS, "compliance officer"),
}
_PORTS_PER_PARTY: Final = 10
PORT_COUNT: Final = _PORTS_PER_PARTY * len(PARTIES) + len(STAFF)


@dataclass(frozen=True, slots=True)
class SandboxBank:
    """One of the two member banks. Its folder is that of any bank after `bank setup`."""

    name: str
    bic: str
    folder: Path
    first_port: int

    @property
    def gateway_url(self) -> str:
        return f"https://{HOST}:{self.first_port + founding.GATEWAY_OFFSET}"

    @property
    def books_url(self) -> str:
        return f"https://{HOST}:{self.first_port + founding.BOOKS_OFFSET}"

    @property
    def certificate(self) -> Path:
        """The TLS certificate of the gateway and the books service."""
        return self.folder / "books/keys/tls.crt"

    @property
    def hub_token_file(self) -> Path:
        return self.locate_token(HUB_TOKEN)

    def locate_token(self, login: str) -> Path:
        return BankFolder(self.folder).token(login)

    def locate_wallet_file(self, login: str, suffix: str) -> Path:
        return self.folder / "wallets" / f"{login}.{suffix}"

    def connect_hub(self) -> HubClient:
        return HubClient(self.gateway_url, self.hub_token_file, self.certificate)


class _State(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    base_port: int
    is_complete: bool
    is_moving: bool = False


@dataclass(slots=True)
class Sandbox:
    """A sandbox's folder."""

    folder: Path
    base_port: int = BASE_PORT
    is_complete: bool = False
    """False until the sample data exists. The next run replaces an incomplete sandbox."""
    is_moving: bool = False
    """True until every party uses a new `base_port`. The next run finishes the move."""

    @classmethod
    def load(cls, folder: Path) -> Self:
        """Read the sandbox in `folder`. Raise `OperationalError` if there is none."""
        try:
            state = msgspec.json.decode((folder / STATE_FILE).read_bytes(), type=_State)
        except (FileNotFoundError, msgspec.DecodeError):
            raise OperationalError(
                f"{folder.absolute()} contains no sandbox; select another folder with --folder. "
                "`tallystick sandbox` creates one in a new or empty folder"
            ) from None
        return cls(folder.resolve(), state.base_port, state.is_complete, state.is_moving)

    def save(self) -> None:
        state = _State(self.base_port, self.is_complete, self.is_moving)
        write_output(self.folder / STATE_FILE, msgspec.json.encode(state))

    def require_running(self) -> None:
        if not (self.is_complete and is_folder_locked(self.folder)):
            command = f"tallystick sandbox --folder {quote(str(self.folder))}"
            raise OperationalError(f"the sandbox is not running; start it with `{command}`")

    @property
    def own(self) -> SandboxBank:
        """The user's bank."""
        return self._locate_bank(OWN_BANK, DEBTOR.bic)

    @property
    def other(self) -> SandboxBank:
        """The bank with the simulated hub."""
        return self._locate_bank(OTHER_BANK, CREDITOR.bic)

    @property
    def links_folder(self) -> Path:
        return self.folder / "links"

    def get_first_port(self, party: str) -> int:
        return self.base_port + _PORTS_PER_PARTY * PARTIES.index(party)

    def get_pages_port(self, person: str) -> int:
        return self.base_port + _PORTS_PER_PARTY * len(PARTIES) + list(STAFF).index(person)

    def _locate_bank(self, name: str, bic: str) -> SandboxBank:
        return SandboxBank(name, bic, self.folder / name, self.get_first_port(name))
