"""Stores the versions of each bank's rules, with the signed log that says which one is active.

    rules/2/decisions.jsonl     the log, in the format of `model_approval`
    rules/2/<version>.toml      a proposed file, named after its hash

Each bank has its own directory, log and officers, so file permissions can keep banks apart.
"""

import secrets
from collections.abc import Mapping
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from typing import Final

from tallystick.common.atomic_files import write_output
from tallystick.common.errors import OperationalError
from tallystick.network.wire.bank_directory import Banks
from tallystick.network.wire.genesis import Genesis
from tallystick.services.fraud.config import MonitoredBank
from tallystick.services.fraud.model_approval import (
    ApprovalState,
    DecisionKind,
    DecisionLogReader,
    FileOpener,
    LogPolicy,
    SigningKey,
    check_signer,
    open_local_file,
    record_decision,
)
from tallystick.services.fraud.monitoring.rule_file import parse_rules
from tallystick.services.fraud.monitoring.rules import RuleSet
from tallystick.wallet.core.change_file import FILE_BYTES_MAX, read_toml

RULE_LOG: Final = LogPolicy("rule set", "proposed", "[monitoring.officers]", has_fallback=False)


def read_rule_file(path: Path, open_file: FileOpener = open_local_file) -> bytes:
    """Read a rule file, up to one byte more than `parse_rules` accepts."""
    with open_file(path) as file:
        return file.read(FILE_BYTES_MAX + 1)


def genesis_decimals(genesis: Genesis) -> dict[str, int]:
    """Return the decimal places of the assets in the genesis document."""
    return {asset.code: asset.exponent for asset in genesis.assets}


def check_bank_exists(number: int, banks: Banks) -> None:
    """Raise `OperationalError` unless the network has a bank with this number."""
    if number not in banks:
        known_banks = ", ".join(f"{bank.id} ({bank.name})" for bank in banks)
        raise OperationalError(f"the network has no bank {number}; its banks are {known_banks}")


class RuleStore:
    """One bank's rule versions and decision log. Every method may raise `OperationalError`."""

    def __init__(
        self,
        rules_dir: Path,
        settings: MonitoredBank,
        decimals: Mapping[str, int],
        open_file: FileOpener = open_local_file,
    ) -> None:
        """`rules_dir` is the directory of all banks. `decimals` is as in `parse_rules`."""
        self.bank = settings.bank
        self.folder = rules_dir / str(settings.bank)
        self._settings, self._decimals, self._open_file = settings, decimals, open_file
        self._log = DecisionLogReader(
            self.folder, settings.keys, settings.trusted_until, RULE_LOG, open_file
        )

    def read_state(self) -> ApprovalState:
        """Verify the log, and return the active version (`running`) and the proposed one
        (`shadow`).
        """
        return self._log.read_state()

    def path(self, version: str) -> Path:
        return self.folder / f"{version}.toml"

    def load(self, version: str) -> RuleSet:
        """Return a stored version after verifying its hash."""
        path = self.path(version)
        try:
            content = read_rule_file(path, self._open_file)
        except OSError as error:
            raise OperationalError(f"{path}: {error.strerror}") from None
        if sha256(content).hexdigest() != version:
            raise OperationalError(
                f"{path} was modified after it was proposed; restore it, and propose changes "
                "with `tallystick fraud rules propose`"
            )
        return replace(self._parse_for_bank(content, str(path)), version=version)

    def resolve_version(self, prefix: str) -> str:
        """Return the only proposed version that starts with `prefix`."""
        versions = self.read_state().authors
        matches = [version for version in versions if prefix and version.startswith(prefix.lower())]
        if len(matches) != 1:
            latest_versions = ", ".join(version[:12] for version in list(versions)[-5:]) or "none"
            raise OperationalError(
                f"{prefix!r} matches {len(matches)} versions of bank {self.bank}'s rules; latest "
                f"versions: {latest_versions}"
            )
        return matches[0]

    def propose(self, content: bytes, source: str, signer_name: str, signer: SigningKey) -> str:
        """Store a rule file, sign it as its author and return its version. It replaces any earlier
        proposal that has not been activated.
        """
        self._parse_for_bank(content, source)
        check_signer(self._settings.keys, signer_name, signer)
        # The random value makes each proposal a new version with its own author. Otherwise one
        # officer could propose and activate a colleague's old draft. It also prevents guessing
        # thresholds from the hash.
        _, text = read_toml(content)
        proposal = f"{text.rstrip()}\n\n# Proposal {secrets.token_hex(16)}\n".encode()
        self._parse_for_bank(proposal, source)
        version = sha256(proposal).hexdigest()
        self.folder.mkdir(mode=0o770, parents=True, exist_ok=True)
        write_output(self.path(version), proposal)
        self._record_decision("made", version, signer_name, signer)
        return version

    def activate(self, version: str, signer_name: str, signer: SigningKey) -> None:
        """Activate the proposed version. The signer must not be its author."""
        state = self.read_state()
        if version not in (state.shadow, state.active):
            raise OperationalError(
                f"version {version[:12]} is not the current proposal; to use it, propose "
                f"{self.path(version)} again"
            )
        self.load(version)
        self._record_decision("approved", version, signer_name, signer)

    def roll_back(self, signer_name: str, signer: SigningKey) -> None:
        """Reactivate the version that was active before the current one."""
        for previous in self.read_state().approved[-2:-1]:
            self.load(previous)
        self._record_decision("back", "", signer_name, signer)

    def _record_decision(
        self, kind: DecisionKind, version: str, signer_name: str, signer: SigningKey
    ) -> None:
        settings = self._settings
        record_decision(
            self.folder,
            settings.keys,
            kind,
            version,
            signer_name,
            signer,
            settings.trusted_until,
            RULE_LOG,
        )

    def _parse_for_bank(self, content: bytes, source: str) -> RuleSet:
        rule_set = parse_rules(content, source, self._decimals)
        if rule_set.bank != self.bank:
            raise OperationalError(
                f"{source} has rules for bank {rule_set.bank}, not bank {self.bank}"
            )
        return rule_set
