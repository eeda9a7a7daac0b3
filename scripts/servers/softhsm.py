"""Creates SoftHSM tokens, which stand in for an HSM in tests, demos and benchmarks.

SoftHSM is a library, so no process is started. A program finds the tokens through the environment
variable `SOFTHSM2_CONF`, which it reads when it loads the library.
"""

import os
import secrets
import shutil
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote

from servers.server_folder import ServerDirectory, install_packages, run_program
from tallystick.common.atomic_files import create_private_file

MODULE = Path("/usr/lib/softhsm/libsofthsm2.so")


def is_installed() -> bool:
    return MODULE.exists() and shutil.which("softhsm2-util") is not None


@dataclass(frozen=True, slots=True)
class SoftHsm:
    """A folder of SoftHSM tokens and their PIN files."""

    folder: Path

    @classmethod
    def create(cls, folder: Path) -> "SoftHsm":
        """Set up the folder, keeping the tokens that it has. Install SoftHSM if necessary."""
        if not is_installed():
            install_packages("softhsm2")
        folder = folder.resolve()
        for name in ("tokens", "removed"):
            (folder / name).mkdir(parents=True, exist_ok=True, mode=0o700)
        (folder / "softhsm2.conf").write_text(
            f"directories.tokendir = {folder / 'tokens'}\nlog.level = ERROR\n"
        )
        return cls(folder)

    @property
    def environment(self) -> dict[str, str]:
        """The variables that every process needs to use these tokens."""
        return {"SOFTHSM2_CONF": str(self.folder / "softhsm2.conf")}

    def pin_file(self, token: str) -> Path:
        return self.folder / f"{token}.pin"

    def uri(self, token: str, label: str) -> str:
        """Return the URI of a key, for `keys new`, `--keystore` and configuration files."""
        return (
            f"pkcs11:token={quote(token)};object={quote(label)}?module-path={MODULE}"
            f"&pin-source=file:{quote(str(self.pin_file(token)))}"
        )

    def create_token(self, token: str) -> None:
        """Create an empty token with a random PIN, unless it exists."""
        if self.pin_file(token).exists():
            return
        pin = secrets.token_hex(8)
        earlier_tokens = set((self.folder / "tokens").iterdir())
        command = ["softhsm2-util", "--init-token", "--free", "--label", token]
        run_program(
            f"cannot create the token {token}",
            [*command, "--pin", pin, "--so-pin", secrets.token_hex(8)],
            env={**os.environ, **self.environment},
        )
        (token_folder,) = set((self.folder / "tokens").iterdir()) - earlier_tokens
        token_folder.rename(token_folder.with_name(token))
        create_private_file(self.pin_file(token), pin.encode())

    def remove_token(self, token: str) -> None:
        """Take a token out, so that running and new processes can no longer use it."""
        (self.folder / "tokens" / token).rename(self.folder / "removed" / token)

    def move_token(self, token: str, other: "SoftHsm") -> None:
        """Take a token out, and put it into another HSM."""
        (self.folder / "tokens" / token).rename(other.folder / "tokens" / token)

    def insert_token(self, token: str) -> None:
        """Put a removed token back."""
        (self.folder / "removed" / token).rename(self.folder / "tokens" / token)


def start(directory: ServerDirectory, _port: int = 0, _network: Path | None = None) -> list[str]:
    """Create the token `bank` and return instructions for using it."""
    hsm = SoftHsm.create(directory.create())
    hsm.create_token("bank")
    return [
        "SoftHSM has the token `bank`. To create a key in it:",
        f"  export SOFTHSM2_CONF={hsm.environment['SOFTHSM2_CONF']}",
        f"  tallystick keys new '{hsm.uri('bank', 'payments')}'",
        "Use the same URI wherever a keystore is accepted.",
    ]
