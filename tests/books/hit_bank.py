"""Alder Bank, with its pages and its screening in one process."""

import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from tallystick.common.errors import OperationalError
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.deploy.compliance.checks import _BankChecks
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.reason_codes import BY_NUMBER, RejectReason
from tallystick.network.wire.transactions.instructions import InstructionOption
from tallystick.services.books.compliance.controls.pages import USAGE
from tallystick.services.compliance.cases.filing import file_alerts
from tallystick.services.fraud.screening.enforcement import Control, HitEnforcement
from tallystick.services.fraud.screening.entries import ListEntry, SanctionsList
from tallystick.services.fraud.screening.list_import import import_list
from tests.books.ledgers import ALDER, AccountHolder
from tests.books.page_client import PageClient, PageResponse, PagesHarness
from tests.books.reviewers import REVIEWERS, submit_signed
from tests.books.settlement import build_settlement_scenario
from tests.unit.services.books.web.fake_bank import FakeBank
from tests.unit.services.fraud.screening.screening_bank import ScreeningBank

DAY_MS = 86_400_000


class HitBank(FakeBank):
    """The bank's attester signs whatever `HitEnforcement` sends, unless it `is_cut_off`."""

    is_cut_off = False

    def start(self, harness: PagesHarness) -> None:
        self.harness, self.entries = harness, []
        self.screening = ScreeningBank(self.fake_ledger, harness.books, harness.vault)
        harness.run(self.screening.start_log())
        self.restart_service()

    def restart_service(self) -> None:
        self.enforcement = HitEnforcement(
            self.screening.screener,
            self.scenario.attester.account,
            self._submit,
            lambda: self.fake_ledger.now_ms,
        )

    async def _submit(self, drafts: Sequence[Control]) -> list[RejectReason | None]:
        if self.is_cut_off:
            raise OperationalError("no validator responded")
        signed = [
            self.fake_ledger.purse.sign(draft, self.scenario.attester.key) for draft in drafts
        ]
        outcomes = self.fake_ledger.seal(*signed)[: len(signed)] if signed else []
        return [
            None if outcome.status == Status.SETTLED else BY_NUMBER[outcome.reason]
            for outcome in outcomes
        ]

    def name(self, holder: AccountHolder, name: str) -> None:
        self.harness.index_new_blocks()
        self.harness.run(self.screening.name(holder, name))

    def publish(self, name: str, **details: object) -> None:
        """Add a name to the bank's list, and let the service act on it."""
        self.import_name(name, **details)
        self.harness.run(self.screening.run_until_idle())
        self.enforce()

    def import_name(self, name: str, **details: object) -> None:
        """Add a name to the bank's list, and let the service load it."""
        self.entries.append(ListEntry(str(len(self.entries) + 1), "person", name, **details))
        self.fake_ledger.now_ms += 1
        content, now_ms = SanctionsList(tuple(self.entries)), self.fake_ledger.now_ms
        self.harness.run(
            self.harness.database.write_durably(import_list, ALDER, "test", content, now_ms)
        )
        self.harness.run(self.screening.screener.reload_lists())

    def enforce(self) -> None:
        self.harness.index_new_blocks()
        while self.harness.run(self.enforcement.run_round()):
            pass
        self.harness.index_new_blocks()
        self.harness.run(file_alerts(self.harness.books, self.fake_ledger.now_ms))

    def authorize(self, payer: AccountHolder, payee: AccountHolder, amount_minor: int) -> bytes:
        terms = {"capturer": payee.account, "settle_by_ms": self.fake_ledger.now_ms + DAY_MS}
        raw = self.scenario.make_instruction(payer, (payer, payee, "USD", amount_minor), **terms)
        self.scenario.seal("authorized", raw)
        return raw

    def queue(self, payee: AccountHolder, amount_minor: int) -> bytes:
        """Queue a payment of the root account that is due in an hour."""
        raw = self.scenario.make_instruction(
            self.root,
            (self.root, payee, "USD", amount_minor),
            options=int(InstructionOption.MAY_QUEUE),
            earliest_ms=self.fake_ledger.now_ms + 3_600_000,
            settle_by_ms=self.fake_ledger.now_ms + DAY_MS,
        )
        self.scenario.seal("queued", raw)
        return raw

    def sign_in(self, user: str = "anna.keller", scopes: str = "compliance") -> PageClient:
        token = self.harness.token(f"read:own submit {scopes}", ALDER, sub=user)
        return PageClient(self.harness).sign_in(token)

    def read_json(self, path: str) -> dict:
        token = self.harness.token("read:own compliance", ALDER)
        return json.loads(self.harness.get(path, token).body)

    def find_hit(self, name: str) -> tuple[str, dict]:
        """Return the path of the newest case with a hit on this name, and the hit."""
        for summary in self.read_json("/v1/cases?state=all")["cases"]:
            for hit in self.read_json(f"/v1/cases/{summary['number']}")["hits"]:
                if hit["screened_name"] == name:
                    return f"/cases/{summary['number']}", hit
        raise LookupError(name)

    def read_remedies(self) -> dict[str, str]:
        """Return the remedies of `bank check` for waiting payments, by subject."""
        books = self.harness.books
        checks = _BankChecks(None, "", ALDER, "alder", books)
        findings = self.harness.run(books.run_query(lambda view: [*checks.check_waiting(view)]))
        return {finding.subject: finding.remedy for finding in findings}

    def name_case(self, name: str) -> str:
        return self.find_hit(name)[0].replace("/cases/", "case ")

    def decide(self, name: str, action: str, user: str = "", **fields: str) -> PageResponse:
        """Make a decision as `user`, or else as all the reviewers whom it needs."""
        path, hit = self.find_hit(name)
        form = {"action": action, "alert": hit["alerts"][0], "text": "Checked."} | fields
        reviewers = list(REVIEWERS)[: 1 if action == "confirm_hit" else 2]
        for reviewer in [user] if user else reviewers:
            response = submit_signed(self.sign_in(reviewer), reviewer, path, **form)
            if response.status != 303:
                break
        return response


@contextmanager
def open_hit_bank(folder: Path, url: str = "", level: int = NEWEST) -> Iterator[HitBank]:
    """Yield a bank at `level` whose controls and pending payments have survived every upgrade since
    level 5. A test passes an older level only to store history before it upgrades the ledger.
    """
    bank = HitBank(build_settlement_scenario(level=5))
    bank.fake_ledger.upgrade_to(level)
    harness = PagesHarness(folder, bank.fake_ledger, submitter=bank, url=url)
    harness.app[USAGE] = bank.usage
    with harness:
        bank.start(harness)
        yield bank
