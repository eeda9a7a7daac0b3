"""Collects the findings of `tallystick bank check`. It opens no signing key and changes nothing.

A check that cannot be made is an error of the capabilities that it covers, and the others go on.
"""

import asyncio
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from functools import cached_property
from pathlib import Path
from shlex import quote
from typing import Final

import msgspec

from tallystick.common.errors import OperationalError, format_error
from tallystick.common.path_checks import find_paths, path_exists
from tallystick.common.time_units import DAY_S
from tallystick.common.transport_security import is_loopback
from tallystick.deploy.bank.backup import check_last_backup
from tallystick.deploy.bank.gateway_checks import GatewayChecks
from tallystick.deploy.bank.instances import is_local
from tallystick.deploy.bank.instant_checks import check_instant_payments
from tallystick.deploy.bank.layout import (
    FRAUD_TOKEN,
    GATEWAY_TOKEN,
    HUB_TOKEN,
    PAYEES_TOKEN,
    BankFolder,
)
from tallystick.deploy.bank.ledger_checks import (
    APPROVE,
    RECEIVE,
    RESTORE,
    SCREEN,
    SEND,
    LedgerState,
    Result,
    check_ledger_state,
    fetch_ledger_state,
)
from tallystick.deploy.bank.listed_banks import check_directory
from tallystick.deploy.bank.reserve_checks import (
    FUND,
    check_reserve_accounts,
    check_reserve_service,
    check_statements,
)
from tallystick.deploy.bank.restore_record import trusts_backup_tokens
from tallystick.deploy.bank.root_key_files import list_root_key_files
from tallystick.deploy.bank.services import (
    BOOKS,
    FRAUD,
    GATEWAY,
    NODE,
    RESERVE,
    BankService,
    list_services,
)
from tallystick.deploy.bank.settings import to_login
from tallystick.deploy.bank.settings_file import SettingsFile
from tallystick.deploy.bank.setup_context import read_state
from tallystick.deploy.bank.staff_checks import check_staff
from tallystick.deploy.bank.token_renewal import COPY_REMEDY, describe_expiring_copies
from tallystick.deploy.compliance.checks import SETUP_REMEDY, check_bank
from tallystick.deploy.credentials.token_files import load_token_file
from tallystick.deploy.doctor.account_seeds import diagnose_seeds
from tallystick.deploy.doctor.clock import diagnose_clock
from tallystick.deploy.doctor.confidentiality import diagnose_bank_access
from tallystick.deploy.doctor.disk import diagnose_disk
from tallystick.deploy.doctor.findings import (
    Finding,
    Verdict,
    error_finding,
    ok_finding,
    warning_finding,
)
from tallystick.deploy.founding.party_config import LAUNCH_TOKENS, read_charter_time_zone
from tallystick.deploy.founding.party_folder import PartyFolder
from tallystick.network.proofs.governance_records import ISSUER
from tallystick.network.wire.errors import Refused
from tallystick.server.process.credential_expiry import CredentialKind, read_expiry
from tallystick.services.compliance.screening.policy import Policy
from tallystick.services.compliance.screening.signed_log import find_trust_error, read_policy
from tallystick.services.database.queries.reserve_statements import load_statements
from tallystick.services.database.read_snapshot import Books
from tallystick.services.fraud.config import load_config as load_fraud
from tallystick.services.fraud.configured_data import query_books
from tallystick.services.fraud.screening.list_removals import describe_proposals
from tallystick.services.iso.config import IsoConfig
from tallystick.services.iso.config import load_config as load_gateway
from tallystick.services.iso.directory.signed_file import read_bank_files
from tallystick.services.iso.directory.store import load_directory
from tallystick.services.iso.payment.free_capacity import read_free_capacity
from tallystick.services.reserve.config import load_config as load_reserve
from tallystick.services.runtime.books_config import load_config as load_books
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.control_builder import DELEGATED_ROLES
from tallystick.wallet.errors import WalletError
from tallystick.wallet.transport.network_file import NetworkFile

EXPIRY_WARNING_S: Final = 30 * DAY_S
_PAYMENTS: Final = (SEND, RECEIVE, SCREEN, APPROVE)
_DEPENDENT_CAPABILITIES: Final[dict[str, tuple[str, ...]]] = {
    NODE: (*_PAYMENTS, FUND),
    BOOKS: (*_PAYMENTS, FUND),
    FRAUD: (SEND, SCREEN),
    GATEWAY: (SEND, RECEIVE),
}
"""What fails without each service."""
_Check = tuple[str, tuple[str, ...], Callable[[], Iterable[Result]]]
"""A check, after its subject and the capabilities that it covers."""


class BankChecks:
    """The checks of one bank's folder. The constructor raises if a settings file is invalid."""

    def __init__(self, folder: Path) -> None:
        self._folder = BankFolder(folder)
        self._file = SettingsFile(folder)
        self._file.raise_problems()
        self._settings = self._file.settings
        self._services = list_services(folder)
        self._books = load_books(self._folder.books_config)
        self._ledger_state: LedgerState | None = None
        self._setup = f"tallystick bank setup {quote(str(folder))}"
        self._run = f"tallystick bank run {quote(str(folder))}"

    @cached_property
    def _gateway(self) -> IsoConfig:
        return load_gateway(self._folder.gateway_config)

    @property
    def capabilities(self) -> tuple[str, ...]:
        """What the bank's services are there to do."""
        payments = _PAYMENTS if GATEWAY in self._services else (APPROVE,)
        return (*payments, FUND, RESTORE) if RESERVE in self._services else (*payments, RESTORE)

    def _iter_checks(self) -> Iterator[_Check]:
        yield "services", (*_PAYMENTS, FUND), self.check_services
        if GATEWAY in self._services:
            yield "ledger", _PAYMENTS, self.check_ledger
            yield "gateways", (SEND, RECEIVE), self.check_gateways
            yield "capacity", (), self.check_capacity
            yield "directory", (), self.check_directory
            yield "reserve statement", (), self.check_statements
            yield "screening", (SCREEN,), self.check_screening
            yield "four eyes", (SCREEN,), self.check_four_eyes
            yield "instant", (), self.check_instant
        if RESERVE in self._services:
            yield "reserve", (FUND,), self.check_reserve_service
            yield "orders", (FUND, APPROVE), self.check_reserve_accounts
        yield "backup", (RESTORE,), self.check_backup
        yield "files", (), self.check_files
        yield "time zone", (), self.check_time_zone
        yield "machine", (), self.check_machine

    def collect(self) -> list[Result]:
        """Run every check that applies to the bank's services."""
        results: list[Result] = []
        for subject, capabilities, check in self._iter_checks():
            try:
                results.extend(check())
            except (OSError, OperationalError, Refused, WalletError, msgspec.DecodeError) as error:
                message = f"Could not be checked: {_describe_error(error)}"
                remedy = "Fix that cause and the errors above, and check again."
                results.append((capabilities, error_finding(subject, message, remedy)))
        return [
            (tuple(name for name in names if name in self.capabilities), finding)
            for names, finding in results
        ]

    def check_services(self) -> Iterator[Result]:
        """Check every instance. A failure is only a warning while another instance is ready."""
        for name, capabilities in _DEPENDENT_CAPABILITIES.items():
            findings = []
            if name != NODE and self._settings.instance:
                for instance in self._settings.instance:
                    service = list_services(self._folder.path, instance).get(name)
                    is_private = service and service.listen and is_loopback(service.listen.host)
                    if service and (is_local(instance) or not is_private):
                        findings.append(self._check_service(service, instance.name))
                if name in self._services and not findings:
                    message = "Not checked, because it listens only on loopback."
                    yield (), warning_finding(name, message, "Run this command on an instance.")
            elif name != FRAUD and name in self._services:  # `check_screening` covers that one
                findings.append(self._check_service(self._services[name]))
            has_ready = any(finding.severity is Verdict.OK for finding in findings)
            for finding in findings:
                severity = min(finding.severity, Verdict.WARNING) if has_ready else finding.severity
                # The checks of the ledger and the books service fail if no fallback works either.
                has_fallback = name == NODE and NetworkFile.load(self._books.network).fallbacks
                yield () if has_fallback else capabilities, replace(finding, severity=severity)

    def _check_service(self, service: BankService, instance: str = "") -> Finding:
        subject = f"{service.name} {instance}".rstrip()
        if service.listen is None:
            message = "It has no `listen` address, so other banks cannot reach it."
            return warning_finding(subject, message, self._setup)
        if (problems := service.fetch_problems()) is None:
            remedy = f"{self._run} --instance {instance}" if instance else self._run
            return error_finding(subject, f"No response at {service.listen}.", remedy)
        if problems:
            doctor = f"tallystick doctor --config {quote(str(service.config))}"
            remedy = doctor if service.name == NODE else "See the service's log."
            return error_finding(subject, f"Not ready: {'; '.join(problems)}.", remedy)
        return ok_finding(subject, f"Ready at {service.listen}.")

    def check_ledger(self) -> Iterator[Result]:
        network, token = self._books.network, self._gateway.token

        async def fetch_state() -> LedgerState:
            async with Wallet.connect(network, token=load_token_file(token)) as wallet:
                state = await fetch_ledger_state(wallet, self._gateway.account)
                self._file.resolve_assets(wallet.terms.exponents)
                self._file.raise_problems()
                return state

        if not self._gateway.account:
            message = "The gateway pays from the root account."
            yield (SEND, APPROVE), error_finding("account", message, self._setup)
            return
        state = asyncio.run(fetch_state())
        yield from check_ledger_state(state, self._file.settings, self._setup)
        self._ledger_state = state
        for finding in (*diagnose_seeds(network, token), *diagnose_bank_access(network, token)):
            if finding.severity is not Verdict.OK:
                yield (), finding

    def check_gateways(self) -> list[Result]:
        checks = GatewayChecks(self._folder, self._settings, self._gateway, self._setup)
        return asyncio.run(checks.collect())

    def check_capacity(self) -> Iterator[Result]:
        """Warn near the caps on held and queued payments, if `check_ledger` found the account."""
        if (state := self._ledger_state) is None:
            return
        bank, account = state.account.participant, bytes.fromhex(self._gateway.account)
        config = load_fraud(self._folder.fraud_config)
        with suppress(OperationalError, Refused):  # `check_screening` reports these
            headroom = query_books(
                config, lambda books: books.run_query(read_free_capacity, bank, account)
            )
            if not headroom.allowance:
                message = (
                    f"The gateway postpones payments. Queued: {headroom.queued.total():,}. "
                    f"Free places for held payments: {headroom.free_holds:,}."
                )
                remedy = "Fund the account, start the fraud service, or review the held payments."
                yield (SEND,), warning_finding("capacity", message, remedy)

    def check_directory(self) -> Iterator[Result]:
        async def read_findings(books: Books) -> list[Finding]:
            member = PartyFolder.load(self._folder.path).name
            own_files = read_bank_files(self._folder.bank_files, lambda _: None)
            return await books.run_query(check_directory, self._settings, member, own_files)

        findings = query_books(load_fraud(self._folder.fraud_config), read_findings)
        yield from (((), finding) for finding in findings)

    def check_statements(self) -> Iterator[Result]:
        async def read_findings(books: Books) -> list[Finding]:
            directory = await books.database.read(load_directory)
            statements = await books.database.read(load_statements)
            findings = check_statements(
                {asset: statement.report for asset, statement in statements.items()},
                [asset.code.strip().upper() for asset in self._settings.asset],
                directory.list_entries() if directory else (),
                datetime.now(UTC).date(),
            )
            return list(findings)

        findings = query_books(load_fraud(self._folder.fraud_config), read_findings)
        yield from (((), finding) for finding in findings)

    def check_reserve_service(self) -> Iterator[Result]:
        service = self._services[RESERVE]
        instance = next((entry for entry in self._settings.instance if entry.node), None)
        if instance is not None and not is_local(instance):
            message = f"Not checked, because it runs on the instance {instance.name}."
            yield (), warning_finding(RESERVE, message, "Run this command there.")
        else:
            yield from (((FUND,), finding) for finding in check_reserve_service(service, self._run))

    def check_reserve_accounts(self) -> list[Result]:
        config = load_reserve(self._folder.reserve_config)
        return asyncio.run(check_reserve_accounts(config, self._settings.approvers, self._setup))

    def check_screening(self) -> Iterator[Result]:
        """Run the checks of `compliance check`, with the remedies that apply to a `bank.toml`."""
        edit = f"Correct bank.toml, and run: {self._setup}"
        remedies = {
            SETUP_REMEDY: edit,
            "tallystick fraud run": self._run,
            "tallystick payees import": f"tallystick payees import FILE --as {PAYEES_TOKEN}",
            "tallystick fraud screening import": f"Download the list, and run: {self._setup}",
            "tallystick fraud screening embargo": f"Set `embargoes`. {edit}",
            "tallystick fraud screening set-reviewers": self._setup,
        }
        for finding in asyncio.run(check_bank(self._folder.fraud_config, "")):
            matches = (new for old, new in remedies.items() if finding.remedy.startswith(old))
            remedy = next(matches, finding.remedy)
            if finding.severity is not Verdict.OK and not remedy:
                remedy = f"See the fraud service's log. If a list is missing: {self._setup}"
            is_service = finding.subject == "service"
            if is_service and self._settings.instance:
                continue  # `check_services` has asked each instance
            subject = "fraud" if is_service else finding.subject
            capabilities = (SEND, SCREEN) if is_service else (SCREEN,)
            yield capabilities, replace(finding, subject=subject, remedy=remedy)

    def check_four_eyes(self) -> Iterator[Result]:
        """Say what each person can do alone, if `check_ledger` could read the ledger."""
        if (state := self._ledger_state) is None:
            return
        config, bank = load_fraud(self._folder.fraud_config), state.account.participant
        pin = config.screening_log.get(str(bank), "")

        async def read_log(books: Books) -> tuple[Policy, list[str], str]:
            read = books.database.read
            error = await read(find_trust_error, bank, pin)
            return await read(read_policy, bank), await read(describe_proposals, bank), error

        policy, proposals, error = query_books(config, read_log)
        yield from check_staff(state, policy, self._settings, self._setup)
        if error:
            message = f"The screening log is not trusted, because {error}."
            yield (SEND, SCREEN), error_finding("four eyes", message, self._setup)
        elif pin != next(reversed(policy.pins), ""):
            message = "fraud.toml does not pin the latest change of screening."
            yield (SCREEN,), warning_finding("four eyes", message, self._setup)
        for message in proposals:
            yield (SCREEN,), warning_finding("four eyes", message, "tallystick hits changes")

    def check_backup(self) -> Iterator[Result]:
        for finding in check_last_backup(self._folder.path):
            yield (RESTORE,), finding

    def check_files(self) -> Iterator[Result]:
        """Check for root keys, an unfinished set-up and expiring credentials."""
        if root_keys := list_root_key_files(self._folder.path):
            message = f"These local files may hold them: {', '.join(map(str, root_keys))}."
            remedy = "Move them offline: no service or daily task needs them."
            yield (), warning_finding("root keys", message, remedy)
        else:
            yield (), ok_finding("root keys", "None is in the places that this folder names.")
        if path_exists(self._folder.approval_file):
            message = f"{self._folder.approval_file} has not been applied."
            yield (), warning_finding("set-up", message, f"Have it signed, and run: {self._setup}")
        if trusts_backup_tokens(self._folder.path):
            message = "This folder was restored, and does not start until its tokens are replaced."
            yield (*_PAYMENTS, FUND), error_finding("restore", message, self._setup)
        yield from self._check_expiries()

    def _check_expiries(self) -> Iterator[Result]:
        old_expiries_s, now_s = read_state(self._folder.state_file).old_expiries_s, time.time()
        for message in describe_expiring_copies(old_expiries_s, now_s, now_s + EXPIRY_WARNING_S):
            yield (), warning_finding("expiry", message, COPY_REMEDY)
        staff = set(map(to_login, (*self._settings.account_signers, *self._settings.reviewers)))
        affected: dict[str, tuple[str, ...]] = dict.fromkeys(staff, (APPROVE,))
        affected |= {HUB_TOKEN: (SEND,), ISSUER: (FUND,)}
        renewed = {PartyFolder.load(self._folder.path).name, *LAUNCH_TOKENS, *DELEGATED_ROLES}
        renewed |= {*staff, GATEWAY_TOKEN, FRAUD_TOKEN, HUB_TOKEN, PAYEES_TOKEN}
        renewed.update(map(to_login, self._settings.readers))
        credentials = [
            (CredentialKind.CERTIFICATE, BOOKS, self._books.tls_certificate),
            *((CredentialKind.TOKEN, path.stem, path) for path in self._list_tokens()),
        ]
        for kind, name, path in credentials:
            for expiry in read_expiry(kind, name, path):
                if (remaining_s := expiry.expires_s - time.time()) < EXPIRY_WARNING_S:
                    build_finding = warning_finding if remaining_s > 0 else error_finding
                    message = f"T{expiry.describe(time.time())[1:]}."
                    remedy = f"Replace {path} with a token from `tallystick network token`."
                    if kind is CredentialKind.CERTIFICATE:
                        folder = quote(str(self._folder.path))
                        remedy = f"tallystick network renew-certificate --folder {folder}"
                    elif name in renewed:
                        remedy = self._setup
                    finding = build_finding("expiry", message, remedy)
                    yield affected.get(name, ()), finding

    def _list_tokens(self) -> list[Path]:
        return sorted(find_paths(self._folder.path / "tokens", "*.jwt"))

    def check_time_zone(self) -> Iterator[Result]:
        zone = self._books.time_zone
        charter_zone = read_charter_time_zone(PartyFolder.load(self._folder.path))
        remedy = f"Set the network's `time_zone` in bank.toml, and run: {self._setup}"
        for source, expected in (
            ("bank.toml", self._settings.time_zone),
            ("the charter", charter_zone),
        ):
            if expected not in ("", zone):
                message = f"books/books.toml has {zone}, but {source} has {expected}."
                yield (), warning_finding("time zone", message, remedy)
        if zone == "UTC" and not (self._settings.time_zone or charter_zone):
            message = (
                "None is set, so days begin at midnight UTC. East of UTC, a payment just after "
                "local midnight is refused as future-dated."
            )
            yield (), warning_finding("time zone", message, remedy)

    def check_instant(self) -> Iterator[Result]:
        async def read_findings(books: Books) -> list[Finding]:
            settings = replace(self._settings, deliver_to=self._gateway.deliver_to)
            return await books.run_query(check_instant_payments, settings)

        if self._gateway.instant:
            findings = query_books(load_fraud(self._folder.fraud_config), read_findings)
            yield from (((), finding) for finding in findings)

    def check_machine(self) -> Iterator[Result]:
        """Report `doctor`'s problems as warnings, because the bank still works with them."""
        for finding in (diagnose_clock(), *diagnose_disk(self._folder.path)):
            if finding.severity is not Verdict.OK:
                remedy = finding.remedy or "See docs/operations/capacity.md."
                yield (), replace(finding, severity=Verdict.WARNING, remedy=remedy)


def _describe_error(error: Exception) -> str:
    if isinstance(error, WalletError):
        return error.message
    return error.detail if isinstance(error, Refused) else format_error(error)
