"""Writes intraday reports (camt.052), statements (camt.053) and entry notifications (camt.054).

Each message reports one account in one currency. A long report is split into pages, each of which
is a message that balances: opening balance + entries = closing balance. Balances between pages are
marked as intermediate (INTM), as in CBPR+. `services.iso.account_reports` provides the data.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import date, datetime
from typing import Final

from tallystick.network.iso20022.entry_details import Details
from tallystick.network.iso20022.values import Account, Agent, Remittance
from tallystick.network.iso20022.xml_writer import (
    account,
    agent,
    branch,
    code,
    day,
    document,
    either,
    file,
    leaf,
    moment,
)
from tallystick.network.wire.money import format_amount

WITHIN_DAY: Final = "camt.052.001.08"
CLOSED_DAY: Final = "camt.053.001.08"
SINGLE: Final = "camt.054.001.08"

_TAGS: Final = {
    WITHIN_DAY: ("BkToCstmrAcctRpt", "Rpt", "RptPgntn"),
    CLOSED_DAY: ("BkToCstmrStmt", "Stmt", "StmtPgntn"),
    SINGLE: ("BkToCstmrDbtCdtNtfctn", "Ntfctn", "NtfctnPgntn"),
}
"""The tags of the message, the report and the pagination element, by message name."""


@dataclass(frozen=True, slots=True)
class Money:
    """The currency of a report and its number of decimal places."""

    currency: str
    decimals: int


@dataclass(frozen=True, slots=True)
class Balance:
    """An account balance in a report."""

    kind: str
    """The type: OPBD (opening), CLBD (closing), ITBD (interim), or CLAV and ITAV (available)."""
    minor: int
    at: date | datetime
    is_intermediate: bool = False
    """Whether this is a balance between two pages."""


@dataclass(frozen=True, slots=True)
class Entry:
    """A credit or debit in a report."""

    reference: str
    """The bank's reference for the entry, which is the same in reports, notifications and
    statuses.
    """
    moved_minor: int
    """The amount in minor units, negative for a debit."""
    booked: datetime
    """When the payment settled or became pending."""
    details: Details
    business_date: date | None = None
    """The booking and value date, if it is not the date of `booked`."""
    is_pending: bool = False
    """A pending entry has no booking date, and is not part of the booked balance or the totals."""
    note: str | None = None
    """Text that describes the kind of entry."""


@dataclass(frozen=True, slots=True)
class OriginalQuery:
    """Identifies the message that requested a report."""

    message_id: str
    name: str
    created: str


@dataclass(frozen=True, slots=True)
class Report:
    """One page of a report, which is one message."""

    name: str
    """`WITHIN_DAY`, `CLOSED_DAY` or `SINGLE`."""
    message_id: str
    report_id: str
    """The report's id, which is the same on all of its pages."""
    created: datetime
    account: Account
    money: Money
    entries: Sequence[Entry]
    balances: Sequence[Balance] = ()
    begin: datetime | None = None
    end: datetime | None = None
    sequence: int | None = None
    """The sequence number, which increases by one each day."""
    page: int = 1
    is_last: bool = True
    asked: OriginalQuery | None = None


def report_file(servicer: Agent, report: Report, header: str = "") -> bytes:
    """Return the XML file for one page of a report.

    `servicer` is the reporting bank, and `header` is an optional business application header.
    """
    message, part, pages = _TAGS[report.name]
    pagination = (
        leaf("PgNb", str(report.page)) + f"<LastPgInd>{_yes(report.is_last)}</LastPgInd>"
        if report.name != SINGLE or report.page > 1 or not report.is_last
        else ""
    )
    asked = report.asked
    query = "" if asked is None else leaf("MsgId", asked.message_id) + leaf("MsgNmId", asked.name) + leaf("CreDtTm", asked.created)  # fmt: skip
    content = branch(
        message,
        branch(
            "GrpHdr",
            leaf("MsgId", report.message_id),
            moment("CreDtTm", report.created),
            branch("OrgnlBizQry", query),
        ),
        branch(
            part,
            leaf("Id", report.report_id),
            branch(pages, pagination),
            leaf("ElctrncSeqNb", None if report.sequence is None else str(report.sequence)),
            moment("CreDtTm", report.created),
            branch("FrToDt", moment("FrDtTm", report.begin), moment("ToDtTm", report.end)),
            _own_account(servicer, report),
            *(_balance(report.money, each) for each in report.balances),
            _summary(report) if report.page == 1 and report.is_last else "",
            *(_entry(report.money, each) for each in report.entries),
        ),
    )
    return file(header, document(report.name, content))


def _yes(value: bool) -> str:
    return "true" if value else "false"


def _own_account(servicer: Agent, report: Report) -> str:
    """Return the `Acct` element for the account being reported, including the bank that services
    it.

    The other account elements of a report omit the servicer.
    """
    plain = account("Acct", report.account).removesuffix("</Acct>")
    return f"{plain}{agent('Svcr', servicer)}</Acct>"


def _amount(money: Money, minor: int, tag: str = "Amt") -> str:
    """Return an amount element followed by its credit/debit indicator."""
    text = format_amount(abs(minor), money.decimals)
    way = "DBIT" if minor < 0 else "CRDT"
    return f'<{tag} Ccy="{money.currency}">{text}</{tag}><CdtDbtInd>{way}</CdtDbtInd>'


def _balance(money: Money, balance: Balance) -> str:
    at = balance.at
    return branch(
        "Bal",
        branch(
            "Tp",
            branch("CdOrPrtry", leaf("Cd", balance.kind)),
            branch("SubTp", leaf("Cd", "INTM" if balance.is_intermediate else None)),
        ),
        _amount(money, balance.minor),
        branch("Dt", moment("DtTm", at) if isinstance(at, datetime) else day("Dt", at)),
    )


def _summary(report: Report) -> str:
    """Return the counts and sums of booked entries. A sum with more than 18 digits is omitted."""

    def total(tag: str, amounts: Sequence[int]) -> str:
        text = format_amount(sum(map(abs, amounts)), report.money.decimals)
        sum_fits = len(text.replace(".", "")) <= 18
        return branch(
            tag, leaf("NbOfNtries", str(len(amounts))), leaf("Sum", text if sum_fits else None)
        )

    moved = [each.moved_minor for each in report.entries if not each.is_pending]
    return branch(
        "TxsSummry",
        total("TtlNtries", moved),
        total("TtlCdtNtries", [each for each in moved if each > 0]),
        total("TtlDbtNtries", [each for each in moved if each < 0]),
    )


def _entry(money: Money, entry: Entry) -> str:
    details, amount = entry.details, _amount(money, entry.moved_minor)
    family = "ICDT" if entry.moved_minor < 0 else "RCDT"
    reference = leaf("AcctSvcrRef", entry.reference)
    booked_on = None if entry.is_pending else entry.business_date or entry.booked.date()
    return branch(
        "Ntry",
        leaf("NtryRef", entry.reference),
        amount,
        branch("Sts", leaf("Cd", "PDNG" if entry.is_pending else "BOOK")),
        branch("BookgDt", day("Dt", booked_on)),
        branch("ValDt", day("Dt", booked_on)),
        reference,
        branch(
            "BkTxCd",
            branch(
                "Domn",
                "<Cd>PMNT</Cd>",
                branch("Fmly", leaf("Cd", family), leaf("SubFmlyCd", details.family)),
            ),
        ),
        branch(
            "NtryDtls",
            branch(
                "TxDtls",
                _references(details, reference),
                amount,
                _transaction_details(details, entry.booked),
            ),
        ),
        leaf("AddtlNtryInf", entry.note, 500),
    )


def _references(details: Details, own: str) -> str:
    ids = details.ids
    return branch(
        "Refs",
        leaf("MsgId", details.message_id),
        own,
        leaf("PmtInfId", details.batch_id),
        leaf("InstrId", ids.instruction),
        leaf("EndToEndId", ids.end_to_end),
        leaf("UETR", ids.uetr, 36),
        leaf("TxId", ids.transaction),
    )


def _transaction_details(details: Details, booked: datetime) -> str:
    """Return an entry's parties, agents, purpose, remittance information and return reason."""
    returned = details.returned
    return "".join(
        (
            branch(
                "RltdPties",
                either("Dbtr", details.debtor),
                account("DbtrAcct", details.debtor_account),
                either("Cdtr", details.creditor),
                account("CdtrAcct", details.creditor_account),
            ),
            branch(
                "RltdAgts",
                agent("DbtrAgt", details.debtor_agent),
                agent("CdtrAgt", details.creditor_agent),
            ),
            code("Purp", details.purpose),
            _remittance(details.remittance),
            branch("RltdDts", moment("TxDtTm", booked)),
            ""
            if returned is None
            else branch(
                "RtrInf",
                code("Rsn", returned.code),
                *(leaf("AddtlInf", text, 105) for text in returned.texts),
            ),
        )
    )


def _remittance(found: Remittance | None) -> str:
    if found is None:
        return ""
    # Messages that an earlier release stored have only document numbers and references.
    structured = found.structured or (
        *(branch("Strd", branch("RfrdDocInf", leaf("Nb", each))) for each in found.documents),
        *(branch("Strd", branch("CdtrRefInf", leaf("Ref", each))) for each in found.references),
    )
    return branch("RmtInf", *(leaf("Ustrd", text, 140) for text in found.texts), *structured)
