"""Client for the sanctions screening hits in a bank's compliance cases.

It uses the case routes of the books service, which check the permissions, require a reason for each
decision and write the access log.
"""

from collections.abc import Callable
from typing import Final, Literal, TypeVar, cast
from urllib.parse import urlencode

import msgspec
from msgspec import Struct

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transaction
from tallystick.wallet.core.alert_facts import ROLE_FACT
from tallystick.wallet.core.approvals import Signer, sign_and_verify
from tallystick.wallet.core.screening_statements import compute_statement_digest, describe_action
from tallystick.wallet.errors import (
    BadFile,
    DecisionUnknown,
    NotAccepted,
    NotFound,
    Unreachable,
    Untrusted,
    WalletError,
)
from tallystick.wallet.history.books_http import NO_BOOKS, NO_BOOKS_HINT
from tallystick.wallet.transport.endpoints import Endpoints, HttpAnswer, Silent
from tallystick.wallet.transport.responses import HexText, error_from_http_response, read_json

T = TypeVar("T")
HitState = Literal["open", "cleared", "confirmed"]

REQUEST_TIMEOUT_S: Final = 30.0
"""Request timeout in seconds, long enough for a case with 1,000 alerts."""
_DECISIONS: Final[dict[str, HitState]] = {"hit_cleared": "cleared", "hit_confirmed": "confirmed"}


class HitFact(Struct, frozen=True):
    """A labelled fact about the screened party or a list entry, such as a date of birth."""

    label: str
    value: str


class HitDecision(Struct, frozen=True):
    """An officer's decision on a hit, as recorded in the case's history."""

    state: HitState
    time_ms: int
    officer: str | None
    reason: str


class StoppedPayment(Struct, frozen=True):
    """An incoming payment with a hit, or an outgoing one whose enforcement is incomplete."""

    reference: str
    """The payment's digest in hex, under which its amount is blocked."""
    alert: str
    hits: tuple[str, ...]
    side: str
    """`incoming` or `outgoing`."""
    account: str
    asset: str
    exponent: int
    amount_minor: str
    state: str
    """`stopped`, `held`, `released`, `returning`, `return_sent` or `returned`."""
    status: str
    outstanding: str | None
    """What the ledger has not done yet, and why. It keeps the case open unless it is waived."""
    is_waived: bool
    approved_action: str | None
    """`return` or `waive`, if `first_approver` has approved it and a second officer must."""
    first_approver: str | None


class ScreeningHit(Struct, frozen=True):
    """A screened name that matches a sanctions list, as one case shows it.

    A hit that has stopped payments of several customers appears in each of their cases. A decision
    in one of them applies to all.
    """

    id: str
    case: int
    state: HitState
    screened_name: str | None
    lists: str
    """The names of the matching lists, separated by commas."""
    raised_ms: int
    deadline_ms: int
    """The deadline of the case."""
    account: str | None
    """The account of the bank's customer, in hex."""
    reasons: tuple[str, ...]
    facts: tuple[HitFact, ...]
    alerts: tuple[str, ...]
    """The ids of the hit's alerts in this case, oldest first."""
    decisions: tuple[HitDecision, ...]
    """The decisions that were made in this case, oldest first."""
    first_approver: str | None = None
    """If the bank requires two officers to clear a hit, the one who has approved so far."""
    unfrozen_accounts: tuple[str, ...] = ()
    """The party's accounts at the bank whose debits are not stopped, in hex."""
    freeze_refusal: str | None = None
    """The reason code with which the ledger last rejected the freeze or its lifting."""
    payments: tuple[StoppedPayment, ...] = ()
    statements: tuple[str, ...] = ()
    """The texts to sign for the case's decisions, if the bank requires signatures."""


class ScreeningChange(Struct, frozen=True):
    """A change that weakens screening, and waits for two reviewers' signatures."""

    id: str
    statement: str
    signed_by: tuple[str, ...]
    names: tuple[str, ...]
    """Every listed name and identifier that the change removes or alters."""
    removals: tuple[str, ...] = ()
    """The entries that would no longer be listed."""
    corrections: tuple[str, ...] = ()
    """The entries that stay listed, with other names, details or ids."""


class _Changes(Struct, frozen=True):
    changes: list[ScreeningChange]


class _Hit(Struct, frozen=True):
    id: HexText
    first_approver: str | None = None
    unfrozen_accounts: tuple[HexText, ...] = ()
    freeze_refusal: str | None = None


class _Alert(Struct, frozen=True):
    id: HexText
    title: str
    raised_ms: int
    account: HexText | None
    reasons: tuple[str, ...]
    facts: tuple[HitFact, ...]
    screened_name: str | None
    hit: HexText | None
    hit_state: HitState | None


class _Event(Struct, frozen=True):
    kind: str
    time_ms: int
    author: str | None
    alert: str
    text: str


class _Case(Struct, frozen=True):
    number: int
    deadline_ms: int
    alerts: tuple[_Alert, ...] = ()
    history: tuple[_Event, ...] = ()
    hits: tuple[_Hit, ...] = ()
    stopped_payments: tuple[StoppedPayment, ...] = ()
    statements: tuple[str, ...] = ()


class _CasePage(Struct, frozen=True):
    cases: tuple[_Case, ...]
    next: str | None


class _ChangeResponse(Struct, frozen=True):
    version: int


class ScreeningHits:
    """The hits of the token's bank, available as `wallet.books.hits`.

    The token needs the scopes `compliance` and `read:own`. The access log records each case that
    is read, and each decision. If the bank requires signatures, the wallet's key signs each
    clearance, return and waiver, and a wallet without a key raises `BadFile`.
    """

    def __init__(self, books: Endpoints) -> None:
        self._books = books
        self._load_signer: Callable[[], Signer | None] = lambda: None

    async def listed(self, *, decided: bool = False, limit: int = 100) -> list[ScreeningHit]:
        """List the open hits.

        Args:
            decided: Whether to include cleared and confirmed hits, and closed cases.
            limit: The maximum number of hits.

        Returns:
            Each open hit once, earliest deadline first. With `decided`, a hit is listed for each of
            its cases, and the newest case comes first.

        Raises:
            BadFile: `network.json` lists no books service.
            Denied: The token is invalid or does not permit this request.
            Unreachable: The books service did not respond.
        """
        query = {"source": "sanctions", "state": "all" if decided else "open"}
        hits: list[ScreeningHit] = []
        seen_cursors: set[str] = set()
        while True:
            page = await self._request(f"/v1/cases?{urlencode(query)}", _CasePage)
            for case in page.cases:
                listed_ids = {hit.id for hit in hits}
                case_hits = await self.in_case(case.number)
                hits.extend(
                    hit
                    for hit in case_hits
                    if decided or (hit.state == "open" and hit.id not in listed_ids)
                )
                if len(hits) >= limit:
                    return hits[:limit]
            if page.next is None:
                return hits
            if page.next in seen_cursors:
                raise Untrusted("the books service returned a cursor that does not advance")
            seen_cursors.add(page.next)
            query["cursor"] = page.next

    async def in_case(self, case: int) -> list[ScreeningHit]:
        """Return the hits of one case.

        Args:
            case: The case's number.

        Returns:
            The hits, oldest first.

        Raises:
            Denied: The token is invalid or does not permit this request.
            NotFound: The bank has no such case.
            Unreachable: The books service did not respond.
        """
        return _group_alerts_by_hit(await self._request(f"/v1/cases/{case:d}", _Case))

    async def clear(self, hit: ScreeningHit, reason: str) -> None:
        """Record that a hit is a false positive, so that it no longer stops payments.

        Incoming payments that it holds back are released. Other amounts that are already blocked
        stay blocked until they are released on the ledger.

        Two reviewers must sign. The first call only sets `ScreeningHit.first_approver`.

        Args:
            hit: The hit, from `listed` or `in_case`.
            reason: Why the party is not the listed one. It is kept in the case's history.

        Raises:
            NotAccepted: The reason is empty, the case is closed, or the hit is already cleared.
            Denied: The token does not permit this request, or is the bank's application token.
            DecisionUnknown: The response was lost.
            Unreachable: The books service could not be reached.
        """
        await self._submit_decision(hit, "clear_hit", reason, hit.id)

    async def confirm(
        self, hit: ScreeningHit, reason: str, *, no_freeze_reason: str | None = None
    ) -> None:
        """Record that a hit is a true match, so that it stops payments for as long as it is listed.

        The bank's fraud service then ends the party's pending payments and, if the party is a
        customer, freezes their accounts.

        Args:
            hit: The hit, from `listed` or `in_case`.
            reason: Why the party is the listed one. It is kept in the case's history.
            no_freeze_reason: Why the accounts are not to be frozen, such as a licence.

        Raises:
            NotAccepted: The reason is empty, the case is closed, or the hit is already confirmed.
            Denied: The token is invalid or does not permit this request.
            DecisionUnknown: The response was lost.
            Unreachable: The books service could not be reached.
        """
        options = {} if no_freeze_reason is None else {"no_freeze_reason": no_freeze_reason}
        await self._submit_decision(hit, "confirm_hit", reason, "", **options)

    async def return_payment(self, hit: ScreeningHit, payment: StoppedPayment, reason: str) -> None:
        """Have the gateway return an incoming payment with a pacs.004 that states no reason.

        Two reviewers must sign. The first call only sets `StoppedPayment.first_approver`.

        Args:
            hit: A confirmed hit, from `listed` or `in_case`.
            payment: One of the hit's `payments` that is held back.
            reason: Why it is returned. It is kept only in the case's history.

        Raises:
            NotAccepted: The reason is empty, the case is closed, or the payment cannot be returned.
            Denied: The token does not permit this request, or is the bank's application token.
            DecisionUnknown: The response was lost.
            Unreachable: The books service could not be reached.
        """
        await self._submit_decision(
            hit, "return_payment", reason, payment.reference, alert=payment.alert
        )

    async def waive_step(self, hit: ScreeningHit, payment: StoppedPayment, reason: str) -> None:
        """Let the case close although a payment's `outstanding` step has not been done.

        Two reviewers must sign. The first call only sets `StoppedPayment.first_approver`.

        Args:
            hit: A decided hit, from `listed` or `in_case`.
            payment: One of the hit's `payments`.
            reason: Why the step is not needed. It is kept in the case's history.

        Raises:
            NotAccepted: The reason is empty, the case is closed, or no step is outstanding.
            Denied: The token does not permit this request, or is the bank's application token.
            DecisionUnknown: The response was lost.
            Unreachable: The books service could not be reached.
        """
        await self._submit_decision(
            hit, "waive_step", reason, payment.reference, alert=payment.alert
        )

    async def list_changes(self) -> list[ScreeningChange]:
        """List the changes of sanctions lists and screening settings that wait for signatures.

        Returns:
            The changes. The operator proposes them, usually with `tallystick bank setup`.

        Raises:
            Denied: The token is invalid or does not permit this request.
            Unreachable: The books service did not respond.
        """
        return (await self._request("/v1/screening-changes", _Changes)).changes

    async def decide_change(self, change: ScreeningChange, *, approve: bool) -> bool:
        """Sign a change's statement with the wallet's key, or decline the change.

        Args:
            change: The change, from `list_changes`.
            approve: Whether to sign it.

        Returns:
            Whether the change still waits for a second reviewer.

        Raises:
            NotAccepted: The change no longer waits, or the key cannot sign it.
            DecisionUnknown: The response was lost.
            Unreachable: The books service could not be reached.
        """
        signature = self._sign(change.statement) if approve else None
        body = msgspec.json.encode({"id": change.id, "signature": signature})
        response = await self._request("/v1/screening-changes", _Changes, body)
        return any(waiting.id == change.id for waiting in response.changes)

    def _sign(self, statement: str) -> str:
        if (signer := self._load_signer()) is None:
            raise BadFile("this decision must be signed", hint="Connect with your reviewer's key.")
        digest = compute_statement_digest(statement)
        return sign_and_verify(signer, digest, cast("Transaction", statement)).hex()

    async def _submit_decision(
        self, hit: ScreeningHit, action: str, reason: str, signed_id: str, **options: str
    ) -> None:
        for statement in hit.statements if signed_id else ():
            if statement.startswith(describe_action(action, signed_id)):
                options["signature"] = self._sign(statement)
        body = msgspec.json.encode(
            {"action": action, "alert": hit.alerts[0], "text": reason} | options
        )
        await self._request(f"/v1/cases/{hit.case:d}/history", _ChangeResponse, body)

    async def _request(self, path: str, response_type: type[T], body: bytes | None = None) -> T:
        """Return the response of the first instance that gives one. A `body` makes it a POST."""
        if not self._books.all:
            raise BadFile(NO_BOOKS, hint=NO_BOOKS_HINT)
        for endpoint in self._books.ordered():
            try:
                response = await self._books.call(
                    endpoint,
                    "GET" if body is None else "POST",
                    path,
                    body=body,
                    timeout_s=REQUEST_TIMEOUT_S,
                )
            except Silent as failure:
                if body is not None and failure.sent:
                    raise DecisionUnknown(f"the decision has no response: {failure}") from None
                continue
            if response.status != 200:
                raise _error_from_response(response)
            return read_json(response, response_type)
        raise Unreachable("the books service did not respond")


def _error_from_response(response: HttpAnswer) -> WalletError:
    """Return the error in a response, replacing the default hints that concern payments."""
    error = error_from_http_response(response)
    if isinstance(error, NotFound):
        return NotFound(error.message, hint="Check the case's number.")
    if isinstance(error, NotAccepted) and error.reason is RejectReason.BAD_FIELD:
        return NotAccepted(error.reason, error.detail, hint="Nothing was changed.")
    return error


def _merge_roles(alerts: list[_Alert]) -> tuple[HitFact, ...]:
    """Return the facts of a hit's first alert, with the party's roles in all of them."""
    roles = ", ".join(
        fact.value for item in alerts for fact in item.facts if fact.label == ROLE_FACT
    )
    merged = HitFact(ROLE_FACT, ", ".join(dict.fromkeys(roles.split(", "))))
    return tuple(merged if fact.label == ROLE_FACT else fact for fact in alerts[0].facts)


def _group_alerts_by_hit(case: _Case) -> list[ScreeningHit]:
    """Group a case's sanctions alerts by hit, omitting erased hits."""
    groups: dict[tuple[str, HitState], list[_Alert]] = {}
    for alert in sorted(case.alerts, key=lambda item: (item.raised_ms, item.id)):
        if alert.hit is not None and alert.hit_state is not None:
            groups.setdefault((alert.hit, alert.hit_state), []).append(alert)
    hits = []
    details = {hit.id: hit for hit in case.hits}
    for (hit_id, state), alerts in groups.items():
        first_alert = alerts[0]
        alert_ids = tuple(item.id for item in alerts)
        detail = details.get(hit_id) or _Hit(hit_id)
        decisions = tuple(
            HitDecision(_DECISIONS[event.kind], event.time_ms, event.author, event.text)
            for event in case.history
            if event.kind in _DECISIONS and event.alert in alert_ids
        )
        hits.append(
            ScreeningHit(
                id=hit_id,
                case=case.number,
                state=state,
                screened_name=first_alert.screened_name,
                lists=first_alert.title,
                raised_ms=first_alert.raised_ms,
                deadline_ms=case.deadline_ms,
                account=first_alert.account,
                reasons=first_alert.reasons,
                facts=_merge_roles(alerts),
                alerts=alert_ids,
                decisions=decisions,
                first_approver=detail.first_approver,
                unfrozen_accounts=detail.unfrozen_accounts,
                freeze_refusal=detail.freeze_refusal,
                statements=case.statements,
                payments=tuple(item for item in case.stopped_payments if hit_id in item.hits),
            )
        )
    return hits
