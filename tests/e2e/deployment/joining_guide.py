"""Follows the guides to founding and joining a network, with each party on a machine of its own.

Each `sh` block of their steps starts with a comment that names the parties who run it.
"""

import json
import re
import shutil
from collections.abc import Iterable
from pathlib import Path

from localnet.waiting import wait_until
from tallystick.deploy.sandbox.founding import LIST_FILE, write_sanctions_list
from tallystick.wallet.keys.signers import LocalSigner
from tests.e2e.deployment.guide_banks import Banks, find_guide_blocks
from tests.throwaway_keys import SHELL_PRELUDE

PAGES = Path(__file__).resolve().parents[3] / "docs/operations"
BICS = {"bank-e": "BANKDEFF", "bank-f": "BANKFRPP"}
PEOPLE = ("Anna Meier", "Ben Okafor", "Olga Berg", "Omar Lindt")

Step = tuple[str, str]
"""Who runs a script, and the script."""


def read_steps(page: str, heading: str) -> list[Step]:
    section = (PAGES / page).read_text("utf-8").split(f"\n## {heading}\n")[1].split("\n## ")[0]
    scripts = find_guide_blocks(section, "sh")
    return [(re.match(r"# On (.+)\n", script)[1], script) for script in scripts]


def split_commands(steps: Iterable[Step]) -> list[Step]:
    """Return one step for each command."""
    return [
        (who, command)
        for who, script in steps
        for command in re.findall(r"(?m)^[^#\n].*", script.replace("\\\n", ""))
    ]


PILOT = split_commands(read_steps("found-a-network.md", "Found a pilot"))
ADMISSION = split_commands(read_steps("join-a-network.md", "Admit a bank"))


class Parties(Banks):
    """The parties of the joining guide. `mailed` names each file that was sent."""

    def __init__(self, *args) -> None:
        super().__init__(*args)
        self.mailed: list[str] = []
        self.fingerprints: dict[str, str] = {}

    def mail(self, file: str, sender: str, *recipients: str) -> None:
        for name in set(recipients) - {sender}:
            shutil.copy(self.machines[sender].folder / file, self.machines[name].folder)
        self.mailed.append(file)

    def adapt(self, command: str, bank: str) -> str:
        """Return one of the guide's commands for this new bank."""
        command = command.replace("bank-e", bank).replace(BICS["bank-e"], BICS[bank])
        command = command.replace("192.0.2.5", self.machines[bank].address)
        command = command.replace("admit.json", f"admit-{bank}.json")
        return f"{SHELL_PRELUDE}FINGERPRINT='{self.fingerprints.get(bank, '')}'\n{command}"

    def apply(self, bank: str, host: str, *options: str) -> None:
        """Exchange the two files, and make the telephone call."""
        (_, invite), (_, join), *_ = ADMISSION
        invitation = self.run(host, self.adapt(" ".join((invite, *options)), bank))
        self.mail(f"{bank}.invitation.json", host, bank)
        output = self.run(bank, self.adapt(join, bank))
        self.mail(f"{bank}.descriptor.json", bank, host)
        assert re.search("Fingerprint of the invitation: .+", invitation)[0] in output
        self.fingerprints[bank] = re.search("Fingerprint of the descriptor: (.+)", output)[1]
        self.fill_in(bank, {'bic = ""': f'bic = "{BICS[bank]}"'})

    def fill_in(self, name: str, edits: dict[str, str]) -> None:
        """Complete the generated bank.toml, as its comments say."""
        file = self.path(name, "bank.toml")
        text = file.read_text().replace("[lists]\n", f'[lists]\nown = "{LIST_FILE}"\n')
        for person in PEOPLE:
            key = LocalSigner.generate().key.hex()
            text = re.sub(rf'# "{person}" = .*', f'"{person}" = "{key}"', text)
        for old, new in edits.items():
            assert old in text
            text = text.replace(old, new)
        file.write_text(text)
        write_sanctions_list(file.parent, ["Drovenhal Shipping"])

    def run_as(self, name: str, command: str, login: str = "") -> dict:
        options = f'--network "$NAME" --as "{login or name}" --json'
        return json.loads(self.run(name, f"tallystick {command} {options}"))

    def list_banks(self, name: str) -> dict:
        """Run `bank list` as the manual does, without --as."""
        return json.loads(self.run(name, 'tallystick bank list --network "$NAME" --json'))

    def read_gateways(self, name: str) -> dict[str, str]:
        return {
            bank["name"]: bank["gateway"] for bank in self.list_banks(name)["overview"]["banks"]
        }

    def read_settlement_account(self, bank: str) -> str:
        file = self.path(bank, f"exchange/{bank}.bank.json")
        return json.loads(file.read_text())["settlement_account"]

    def pay_between_gateways(self) -> None:
        """Send the payment of "Run a bank" from bank-e, and wait for it at bank-f."""
        guide = (PAGES / "run-a-bank.md").read_text("utf-8")
        payment = find_guide_blocks(guide, "xml")[0].replace("USD", "EUR")
        (self.machines["bank-e"].folder / "payment.xml").write_text(payment)
        config = '--config "$NAME/iso/iso.toml"'
        send = f"tallystick iso send payment.xml {config} || :"
        wait_until(lambda: "ACSC" in self.run("bank-e", send), lambda: self.run("bank-e", send))
        fetch = (
            f'tallystick iso fetch mail {config} --token "$NAME/tokens/hub.jwt"; cat mail/*/* || :'
        )
        wait_until(lambda: "Corner Bakery" in self.run("bank-f", fetch), "bank-f got no payment")
