"""The checks of `tallystick compliance check`.

They read fraud.toml, the books database and the fraud service's `/readyz`, and need no key.
"""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import aiohttp
import msgspec
from msgspec import Struct
from sqlalchemy import func, select

from tallystick.common.address import HostPort, to_local_host
from tallystick.common.clock import unix_ms
from tallystick.deploy.compliance.fraud_folder import format_config_option, read_opened_accounts
from tallystick.deploy.doctor.findings import (
    Finding,
    error_finding,
    ok_finding,
    warning_finding,
)
from tallystick.services.compliance.cases.pending_payments import find_pending_hits
from tallystick.services.compliance.cases.refused_controls import (
    count_refused_controls,
    list_conflict_cases,
    list_refusal_cases,
)
from tallystick.services.compliance.restores.reopening import read_restored_ms
from tallystick.services.compliance.screening.lists import count_lost_freezes, has_missing_keys
from tallystick.services.compliance.screening.policy import Policy
from tallystick.services.compliance.screening.signed_log import read_policy
from tallystick.services.compliance.stops.views import count_by_phase
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.database.tables.user_data import APPROVALS
from tallystick.services.fraud.config import FraudConfig, load_config
from tallystick.services.fraud.configured_data import open_books_database
from tallystick.services.fraud.features import VERSION
from tallystick.services.fraud.model_approval import read_approval_state
from tallystick.services.fraud.models.model_store import load_model
from tallystick.services.fraud.monitoring.rule_store import RuleStore, genesis_decimals
from tallystick.services.fraud.screening.administration import (
    BankStatus,
    read_bank_status,
    require_migrated_tables,
)
from tallystick.services.fraud.screening.bank_parties import count_unnamed_accounts
from tallystick.services.fraud.screening.bank_session import find_named_or_own_bank
from tallystick.services.fraud.screening.composition import open_screener
from tallystick.services.fraud.screening.coverage import read_coverage
from tallystick.services.fraud.shared_files import synchronize_directories

SETUP_REMEDY: Final = (
    "Run `tallystick bank setup`. Without a bank.toml, see docs/guides/set-up-compliance.md."
)
BOOKS_LAG_MS_MAX: Final = 120_000
"""An idle network produces a block at least once a minute."""
READYZ_TIMEOUT_S: Final = 10.0
NAMED_CASES_MAX: Final = 20
_LIST_HITS: Final = "tallystick hits list --as OFFICER"


class _Validators(Struct):
    connected: int = 0
    total: int = 0


class _Readiness(Struct):
    validators: _Validators
    missing: tuple[str, ...] = ()


async def check_bank(path: Path, bank_text: str) -> list[Finding]:
    """Return the findings for the bank that `bank_text` names, or else for the attester's bank."""
    config = load_config(path)
    await synchronize_directories(config)
    books = open_books_database(config)
    try:
        await books.database.read(require_migrated_tables)
        bank = await find_named_or_own_bank(books, config, bank_text)
        name = (await books.load_banks()).name_of(bank)
        checks = _BankChecks(config, format_config_option(path), bank, name, books)
        return [
            *await books.run_query(lambda snapshot: list(checks.check_ledger(snapshot))),
            await checks.check_connection(),
            *checks.check_sanctions_lists(await books.database.read(read_bank_status, bank)),
            *await books.run_query(lambda snapshot: list(checks.check_waiting(snapshot))),
            checks.check_customer_names(await _count_unnamed_customers(books, config, path, bank)),
            checks.check_screening_log(await books.database.read(read_policy, bank)),
            checks.check_monitoring(),
            checks.check_model(),
        ]
    finally:
        await books.database.close()


async def _count_unnamed_customers(books: Books, config: FraudConfig, path: Path, bank: int) -> int:
    """Count the bank's accounts without a name, other than those that set-up has opened."""
    own_accounts = set(map(bytes.fromhex, (config.account, *read_opened_accounts(path).values())))
    async with open_screener(config, books) as screener:
        return await books.run_query(count_unnamed_accounts, screener.vault, bank, own_accounts)


def _refer_to_officers(cases: Sequence[int]) -> str:
    """Return a remedy that names these cases. A case exists only once its alert is filed."""
    if not cases:
        return "Tell your compliance officers now."
    names = ", ".join(f"case {number}" for number in cases[:NAMED_CASES_MAX])
    if len(cases) > NAMED_CASES_MAX:
        names += f" and {len(cases) - NAMED_CASES_MAX:,} more"
    return f"Tell your compliance officers now about {names}."


class _BankChecks:
    def __init__(
        self, config: FraudConfig, config_option: str, bank: int, name: str, books: Books
    ) -> None:
        self._config, self._bank, self._genesis = config, bank, books.genesis
        self._config_option = config_option
        self._name = name

    def check_ledger(self, snapshot: ReadSnapshot) -> Iterator[Finding]:
        """Check that the ledger's rules and roles enforce screening."""
        if unix_ms() - snapshot.as_of.time_ms > BOOKS_LAG_MS_MAX:
            message = "The books service is behind the ledger, so these findings may be outdated."
            yield error_finding("books", message, "Start the books service, or see its log.")
        coverage = read_coverage(snapshot, self._bank)
        gaps = coverage.describe_gaps()
        yield from (error_finding("ledger", gap, SETUP_REMEDY) for gap in gaps)
        if coverage.attester is not None and coverage.attester.hex() != self._config.account:
            message = f"The attester is {coverage.attester.hex()}, not the `account` in fraud.toml."
            yield error_finding("ledger", message, "Correct `account`, or assign the role to it.")
        elif not gaps:
            yield ok_finding("ledger", "Hits and unscreened payments are stopped in every asset.")
        if self._config.token is None:
            yield error_finding(
                "pending payments",
                "The service has no token with which to pause payments or freeze a customer.",
                "Set `token` in fraud.toml to your bank's token, with submit and read:own.",
            )

    async def check_connection(self) -> Finding:
        listen = self._config.listen
        timeout = aiohttp.ClientTimeout(total=READYZ_TIMEOUT_S)
        try:
            address = HostPort.parse(listen)
            local_address = HostPort(to_local_host(address.host), address.port)
            async with (
                aiohttp.ClientSession(timeout=timeout) as session,
                session.get(f"http://{local_address}/readyz", allow_redirects=False) as response,
            ):
                readiness = msgspec.json.decode(await response.read(), type=_Readiness)
        except (aiohttp.ClientError, TimeoutError, msgspec.DecodeError):
            message = f"The fraud service does not respond at {listen}."
            return error_finding("service", message, f"tallystick fraud run{self._config_option}")
        if response.status != 200:
            message = f"The fraud service is not ready: {'; '.join(readiness.missing)}."
            return error_finding("service", message, "See its log.")
        validators = readiness.validators
        message = f"Connected to {validators.connected} of {validators.total} validators."
        if validators.connected == validators.total:
            return ok_finding("service", message)
        build_finding = warning_finding if validators.connected else error_finding
        return build_finding("service", message, "See the fraud service's log for the reason.")

    def check_sanctions_lists(self, status: BankStatus) -> Iterator[Finding]:
        """Check the sanctions lists, the embargoes and the undecided hits."""
        now_ms = unix_ms()
        bank_options = f"--bank {self._name}{self._config_option}"
        name_lists = [version for version in status.lists if version.is_name_list]
        if fault := status.describe_fault(now_ms):
            steps = status.steps_before_import
            yield error_finding("lists", fault, steps and f"First {steps}. Then import them.")
        elif progress := status.describe_progress():
            remedy = f"tallystick fraud screening status {bank_options}"
            yield warning_finding("lists", progress, remedy)
        else:
            names = ", ".join(version.name for version in name_lists)
            yield ok_finding("lists", f"The whole directory has been screened against {names}.")
        for version in name_lists:
            if staleness := version.describe_staleness(now_ms):
                remedy = f"tallystick fraud screening import FORMAT PATH {bank_options}"
                yield error_finding("lists", f"{staleness[0].upper()}{staleness[1:]}.", remedy)
        has_embargo_list = len(name_lists) < len(status.lists)
        if not has_embargo_list:
            remedy = f"tallystick fraud screening embargo COUNTRIES {bank_options}"
            yield warning_finding("embargoes", "No country is embargoed.", remedy)
        if open_count := status.hits["open"] - status.dormant_count:
            message = f"Hits that await a decision: {open_count:,}."
            yield warning_finding("hits", message, _LIST_HITS)

    def check_waiting(self, snapshot: ReadSnapshot) -> Iterator[Finding]:
        """Report the payments that wait for officers, and what a restore has left to them."""
        connection, bank, remedy = snapshot.connection, self._bank, _LIST_HITS
        if has_missing_keys(connection):
            message = "Records need keys that the key database lacks. No payment is clear."
            advice = (
                "Restore newer keys, or run `tallystick personal-data repair "
                "--discard-unreadable`. Then import the lists."
            )
            yield error_finding("keys", message, advice)
        if lost_count := count_lost_freezes(connection, bank):
            message = f"Freezes that a restore has lost: {lost_count:,}. No payment is clear."
            advice = "Freeze these customers again, clear the hits, and then import the lists."
            yield error_finding("freezes", message, advice)
        refused = count_refused_controls(snapshot, bank)
        if refused.conflicts:
            message = f"Stopped payments whose money may have left twice: {refused.conflicts:,}."
            advice = _refer_to_officers(list_conflict_cases(connection, bank))
            yield error_finding("conflicts", message, advice)
        if refused_count := refused.total:
            message = f"Blocks and freezes that are not in force: {refused_count:,}."
            advice = _refer_to_officers(list_refusal_cases(connection, bank))
            yield warning_finding("refusals", message, advice)
        pending_hits = find_pending_hits(snapshot, bank).values()
        outgoing = sum("open" in states.values() for states in pending_hits)
        held = count_by_phase(connection, bank, only_incoming=True).total()
        if outgoing or held:
            message = f"Payments that hits hold: {outgoing:,} outgoing, {held:,} incoming."
            yield warning_finding("payments", message, remedy)
        until_ms = read_restored_ms(connection) + self._genesis.parameters.max_validity_ms
        is_open = APPROVALS.c.bank == bank, APPROVALS.c.open_until_ms.between(unix_ms(), until_ms)
        if count := connection.scalar(select(func.count()).where(*is_open)):
            message = f"Open approvals whose decline a restore may have lost: {count:,}."
            yield warning_finding("approvals", message, "Review them on the Approvals page.")

    def check_customer_names(self, unnamed_count: int) -> Finding:
        remedy = f"tallystick payees import FILE --as {self._name}"
        if not self._config.require_payee_name:
            message = "A payee without a name can be paid without being screened."
            return error_finding(
                "customers", message, f"{remedy}, and set require_payee_name = true"
            )
        if not unnamed_count:
            return ok_finding("customers", "Every account has a name in the payee directory.")
        message = f"Accounts without a name in the payee directory: {unnamed_count:,}."
        if self._config.require_payer_name:
            message += " Their payments have no screening result."
            return warning_finding("customers", message, remedy)
        message += " Their holders can pay without being screened."
        return error_finding("customers", message, f"{remedy}, and set require_payer_name = true")

    def check_screening_log(self, policy: Policy) -> Finding:
        if policy.is_started:
            return ok_finding("clearing", "Clearing a hit needs two officers.")
        message = "The screening log has not been started, so no hit can be cleared."
        options = f"--bank {self._name}{self._config_option}"
        remedy = f"tallystick fraud screening set-reviewers NAME=KEY NAME=KEY {options}"
        return error_finding("clearing", message, remedy)

    def check_monitoring(self) -> Finding:
        remedy = 'See "Activate the rules" in docs/guides/monitoring-rules.md.'
        for settings in self._config.monitoring:
            if settings.bank != self._bank:
                continue
            store = RuleStore(self._config.rules, settings, genesis_decimals(self._genesis))
            state = store.read_state()
            if state.active and (rules := store.load(state.active).rules):
                return ok_finding("monitoring", f"Active rules: {len(rules)}.")
            if state.shadow:
                remedy = self._format_approval_command(f"rules activate {state.shadow[:12]}")
        return warning_finding("monitoring", "No monitoring rule is active.", remedy)

    def check_model(self) -> Finding:
        config = self._config
        state = read_approval_state(config.models, config.keys, config.trusted_until)
        remedy = self._format_approval_command(
            f"approve {state.shadow[:12]}" if state.shadow else "train"
        )
        if state.active is None:
            return warning_finding("model", "No fraud model is approved.", remedy)
        version = load_model(config.models, state.active).feature_version
        message = f"Model {state.active[:12]}, of version {version}, is active."
        if version < VERSION:
            return warning_finding("model", f"{message} Version {VERSION} detects more.", remedy)
        return ok_finding("model", message)

    def _format_approval_command(self, arguments: str) -> str:
        return f"tallystick fraud {arguments} --as OFFICER --keystore FILE{self._config_option}"
