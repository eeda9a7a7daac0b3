"""Compares what the hubs sent and received with the ledger."""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from localnet.https_hub import Event
from localnet.hub_messages import Customer, Order

PAYMENT, RETURN = "pacs.008", "pacs.004"
STOPPED: Final = ("RJCT MS03", "RJCT DS02")
"""The statuses of a payment that the bank declines, or revokes from the queue."""
RECALLED: Final = "RJCT DS02"
EXPIRED: Final = ("RJCT AB03", "RJCT AM04")
"""The statuses of a payment whose time for an approval, a review or the queue has run out."""
OFFER, OFFER_STATUS = "offer", "offer status"
"""The kinds of event that only the payee's hub of an instant payment has."""
ACCEPTED, REFUSED, IGNORED = "instant", "instant, refused", "instant, ignored"
"""The texts of instant payments, which tell the payee's hub how to answer."""
REFUSAL: Final = "AC04"
TIMED_OUT: Final = ("RJCT AB03", "RJCT AB05", "RJCT AB06", "RJCT AB08", "RJCT MS03")
"""The statuses of an instant payment during an outage. MS03 stands for missing screening."""
BLOCKED: Final = "BLCK"

_INTERIM_CODES: Final = ("PDNG", "PDCR", BLOCKED)


class Transfer(NamedTuple):
    """A settled payment between two banks, which are named by their BICs."""

    kind: str
    uetr: str
    payer: str
    payee: str
    amount_minor: int

    @classmethod
    def from_order(cls, order: Order) -> "Transfer":
        banks = order.debtor.bic, order.creditor.bic
        return cls(order.message_type[:8], order.uetr, *banks, order.amount_minor)


@dataclass(slots=True)
class HubRecords:
    """Everything that the hubs sent and received."""

    orders: list[Order] = field(default_factory=list)
    """The payments and returns that a gateway has stored, or that are resent until one has."""
    recalls: dict[str, bool] = field(default_factory=dict)
    """By UETR, whether the recall was sent before its payment was confirmed."""
    events: dict[Event, float] = field(default_factory=dict)
    """When each first arrived."""
    forgotten: set[str] = field(default_factory=set)
    """The UETRs of unfinished payments whose messages the payer's gateway may have lost."""
    overdue: set[str] = field(default_factory=set)
    """The UETRs of payments that an outage has delayed beyond any deadline."""
    screening_bic: str = ""
    stopped: set[Order] = field(default_factory=set)
    """The payments with a party that the bank with `screening_bic` has listed or frozen."""
    frozen: set[Customer] = field(default_factory=set)
    """That bank's frozen customers. A refund to one of them stays in their frozen account."""
    cleared_s: dict[str, float] = field(default_factory=dict)
    """By UETR, when officers began to clear a namesake's payment. It is infinite until then."""
    issued_minor: Counter[str] = field(default_factory=Counter)
    """What each bank was issued in the asset that none of its payments settles in."""

    def list_finished(self) -> set[tuple[str, str]]:
        """Return the message type and UETR of all that has a final status in an outbox."""
        return {_get_subject(event) for event in self.events if event.id and _is_final(event)}

    def list_blocked_orders(self) -> set[tuple[str, str]]:
        """Like `list_finished`, for the screening bank's stopped payments that have BLCK."""
        uetrs = {order.uetr for order in self.stopped if order.debtor.bic == self.screening_bic}
        reports = (event for event in self.events if event.id and event.code == BLOCKED)
        return {_get_subject(event) for event in reports if event.uetr in uetrs}

    def group_offer_statuses(self) -> dict[str, set[str]]:
        """Return the payee's statuses, other than PDNG, for each instant payment that it knows."""
        statuses: dict[str, set[str]] = {e.uetr: set() for e in self.events if e.kind == OFFER}
        for event in self.events:
            if event.kind == OFFER_STATUS and not event.code.startswith(_INTERIM_CODES):
                statuses.setdefault(event.uetr, set()).add(event.code[:4])
        return statuses


def _is_final(event: Event) -> bool:
    return event.kind in ("pacs.002", "camt.029") and not event.code.startswith(_INTERIM_CODES)


def _get_subject(event: Event) -> tuple[str, str]:
    return event.about or event.kind, event.uetr


def audit(
    records: HubRecords,
    ledger: Sequence[Transfer],
    balances: Mapping[str, Collection[int]],
    opening_minor: int,
    blocked_minor: Collection[int] = (),
) -> list[str]:
    """Return every discrepancy. `balances` has each bank's balance from every source, and
    `blocked_minor` each amount that is blocked at the screening bank.
    """
    codes, outbox_counts = _group_final_codes(records)
    ordered, settled = set(map(Transfer.from_order, records.orders)), Counter(ledger)
    problems = [f"paid {count} times: {entry}" for entry, count in settled.items() if count > 1]
    problems += [f"paid without an order: {entry}" for entry in settled.keys() - ordered]
    problems += [f"refused: {event}" for event in records.events if event.kind == "admi.002"]
    recalls = [("camt.029", uetr) for uetr in records.recalls]
    still_blocked = {key for key in records.list_blocked_orders() if not codes[key]}
    for key in {entry[:2] for entry in ordered}.union(recalls) - still_blocked:
        if outbox_counts[key] != 1 or len(codes[key]) != 1:
            count = "several" if outbox_counts[key] else "no"
            problems.append(f"{count} final statuses in the outbox: {key} {sorted(codes[key])}")
    stopped = set(map(Transfer.from_order, records.stopped))
    outgoing = {entry for entry in stopped if entry.payer == records.screening_bic}
    withheld = stopped.intersection(settled) - outgoing
    problems += [f"listed or frozen money moved: {entry}" for entry in outgoing & settled.keys()]
    problems += _compare_blocks(withheld, outgoing, blocked_minor)
    problems += _compare_screening_statuses(records, settled)
    problems += _compare_offers(records, settled, withheld)
    instant = {Transfer.from_order(o): o.text for o in records.orders if o.acceptance_time}
    for entry in ordered:
        is_recalled = entry.kind == PAYMENT and entry.uetr in records.recalls
        expected = {"ACSC", *([RECALLED] if is_recalled else ())}
        expected.update(EXPIRED if entry.uetr in records.overdue else ())
        if entry in outgoing or (
            entry.payer == records.screening_bic and entry.uetr in records.cleared_s
        ):
            expected.update(STOPPED, EXPIRED)
        expected.update(TIMED_OUT if entry in instant else ())
        expected.update([f"RJCT {REFUSAL}"] if instant.get(entry) == REFUSED else ())
        for code in codes[entry[:2]]:
            if (code == "ACSC") != (entry in settled):
                problems.append(f"status contradicts the ledger: {code} for {entry}")
            elif code not in expected:
                problems.append(f"wrongly declined: {code} for {entry}")
    settled_keys = {entry[:2] for entry in settled}
    problems += [
        f"status contradicts the ledger: ACSC for {key}, which is not stored"
        for key in codes.keys() - settled_keys - {entry[:2] for entry in ordered}
        if "ACSC" in codes[key]
    ]
    problems += _compare_recalls(records, codes, settled_keys)
    problems += _compare_deliveries(records.events, settled, withheld)
    problems += _compare_balances(records, ledger, balances, opening_minor)
    return problems


def _group_final_codes(
    records: HubRecords,
) -> tuple[defaultdict[tuple[str, str], set[str]], Counter[tuple[str, str]]]:
    """Return all final codes, and the number of them in the outbox, by message type and UETR."""
    codes: defaultdict[tuple[str, str], set[str]] = defaultdict(set)
    outbox_counts: Counter[tuple[str, str]] = Counter()
    for event in filter(_is_final, records.events):
        codes[_get_subject(event)].add(event.code)
        outbox_counts[_get_subject(event)] += bool(event.id)
    for key in (("camt.029", uetr) for uetr in records.forgotten):
        # A recall that overtook its lost payment can succeed when it is processed again.
        if codes[key] == {"CNCL", "RJCR"}:
            codes[key], outbox_counts[key] = {"CNCL"}, min(1, outbox_counts[key])
    return codes, outbox_counts


def _compare_screening_statuses(
    records: HubRecords, settled: Collection[Transfer]
) -> Iterator[str]:
    """BLCK tells only the payer's hub that a payment has failed. An open hit releases nothing."""
    settled_keys = {entry[:2] for entry in settled}
    payees = {(order.message_type[:8], order.uetr): order.creditor.bic for order in records.orders}
    for event, arrival_s in records.events.items():
        if event.code.startswith(BLOCKED):
            if _get_subject(event) in settled_keys:
                yield f"status contradicts the ledger: {event}"
            if event.code != BLOCKED or event.bic == payees.get(_get_subject(event)):
                yield f"block disclosed: {event}"
        is_release = event.bic == records.screening_bic and (
            _is_final(event) or event.kind == PAYMENT
        )
        if is_release and arrival_s < records.cleared_s.get(event.uetr, 0):
            yield f"released before its hit was cleared: {event}"


def _compare_offers(
    records: HubRecords, settled: Collection[Transfer], withheld: Collection[Transfer]
) -> Iterator[str]:
    """The payee's hub must have the ledger's outcome of each payment that was offered or paid."""
    statuses = records.group_offer_statuses()
    offered = {event.uetr for event in records.events if event.kind == OFFER}
    for order in (order for order in records.orders if order.acceptance_time):
        entry, actual = Transfer.from_order(order), statuses.get(order.uetr, set())
        if entry in settled and (order.text in (REFUSED, IGNORED) or order.uetr not in offered):
            yield f"paid without acceptance: {entry}"
        expected = "ACWP" if entry in withheld else "ACSC" if entry in settled else "RJCT"
        if actual - {expected, *(["ACWP"] if entry in settled else ())}:
            yield f"offer's status contradicts the ledger: {sorted(actual)} for {entry}"
        elif expected not in actual and order.uetr in offered:
            yield f"offer has no final status: {entry}"


def _compare_recalls(
    records: HubRecords,
    codes: Mapping[tuple[str, str], set[str]],
    settled_keys: Collection[tuple[str, str]],
) -> Iterator[str]:
    for uetr, is_early in records.recalls.items():
        is_undone = ((PAYMENT, uetr) in settled_keys) == ((RETURN, uetr) in settled_keys)
        may_overtake = is_early or uetr in records.forgotten
        is_paid = (PAYMENT, uetr) in settled_keys
        is_refusable = not is_undone or (uetr in records.overdue and not is_paid)
        for code in codes["camt.029", uetr]:
            # Every recall is accepted, unless it has overtaken its payment.
            if not (is_undone if code == "CNCL" else may_overtake and is_refusable):
                yield f"recall contradicts the ledger: {code} for {uetr}"


def _compare_blocks(
    withheld: Collection[Transfer], outgoing: Collection[Transfer], blocked_minor: Collection[int]
) -> Iterator[str]:
    """An outgoing payment that the gateway has not submitted, or has cancelled, blocks nothing."""
    yield from (f"not blocked: {e}" for e in withheld if e.amount_minor not in blocked_minor)
    surplus = Counter(blocked_minor) - Counter(e.amount_minor for e in (*withheld, *outgoing))
    yield from (f"blocked without a cause: {amount_minor}" for amount_minor in surplus)


def _compare_deliveries(
    events: Collection[Event], settled: Collection[Transfer], withheld: Collection[Transfer]
) -> Iterator[str]:
    """Each payment has one message and two notifications. A repeat must have the same id."""
    expected: Counter[tuple[str, str, str, int]] = Counter()
    for entry in settled:
        kind, uetr, payer, payee, amount_minor = entry
        expected[payee, kind, uetr, amount_minor] += entry not in withheld
        expected[payee, "camt.054", uetr, amount_minor] += 1
        expected[payer, "camt.054", uetr, -amount_minor] += 1
    actual = Counter(
        (event.bic, event.kind, event.uetr, event.amount_minor)
        for event in events
        if event.uetr and event.kind in (PAYMENT, RETURN, "camt.054")
    )
    yield from (f"missing {key[1]}: {key}" for key in expected - actual)
    yield from (f"surplus {key[1]}: {key}" for key in actual - expected)


def _compare_balances(
    records: HubRecords,
    ledger: Sequence[Transfer],
    balances: Mapping[str, Collection[int]],
    opening_minor: int,
) -> Iterator[str]:
    for bic, reported in balances.items():
        received = sum(entry.amount_minor for entry in ledger if entry.payee == bic)
        paid = sum(entry.amount_minor for entry in ledger if entry.payer == bic)
        expected = opening_minor + received - paid
        entries = (e for e in records.events if (e.bic, e.kind) == (bic, "camt.054"))
        notified = sum(entry.amount_minor for entry in entries) - records.issued_minor[bic]
        if {*reported, notified} != {expected}:
            yield f"balance differs: {bic} has {reported} and was told {notified}, not {expected}"
