"""Writes intraday reports (camt.052), statements (camt.053) and entry notifications (camt.054).

Each message reports one account in one currency. A long report is split into pages, each of which
is a message that balances: opening balance + entries = closing balance. Balances between pages are
marked as intermediate (INTM), as in CBPR+. `services.iso.reports` provides the data.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import date, datetime
from typing import Final

from tallystick.network.iso20022.entry_details import Details
from tallystick.network.iso20022.values import Account, Agent, Remittance
from tallystick.network.iso20022.xml_writer import (
    account_element,
    agent_element,
    build_xml_file,
    code_element,
    date_element,
    datetime_element,
    document_element,
    parent_element,
    party_or_agent_element,
    reason_elements,
    text_element,
)
from tallystick.network.wire.money import format_amount

INTRADAY_REPORT: Final = "camt.052.001.08"
STATEMENT: Final = "camt.053.001.08"
NOTIFICATION: Final = "camt.054.001.08"

_TAGS: Final = {
    INTRADAY_REPORT: ("BkToCstmrAcctRpt", "Rpt", "RptPgntn"),
    STATEMENT: ("BkToCstmrStmt", "Stmt", "StmtPgntn"),
    NOTIFICATION: ("BkToCstmrDbtCdtNtfctn", "Ntfctn", "NtfctnPgntn"),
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
    """`INTRADAY_REPORT`, `STATEMENT` or `NOTIFICATION`."""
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
    original_query: OriginalQuery | None = None


def build_report_file(servicer: Agent, report: Report, header: str = "") -> bytes:
    """Return the XML file for one page of a report.

    `servicer` is the reporting bank, and `header` is an optional business application header.
    """
    message_tag, report_tag, pagination_tag = _TAGS[report.name]
    pagination = ""
    if report.name != NOTIFICATION or report.page > 1 or not report.is_last:
        pagination = text_element("PgNb", str(report.page))
        pagination += f"<LastPgInd>{_format_bool(report.is_last)}</LastPgInd>"
    original_query = report.original_query
    query = ""
    if original_query is not None:
        query = (
            text_element("MsgId", original_query.message_id)
            + text_element("MsgNmId", original_query.name)
            + text_element("CreDtTm", original_query.created)
        )
    content = parent_element(
        message_tag,
        parent_element(
            "GrpHdr",
            text_element("MsgId", report.message_id),
            datetime_element("CreDtTm", report.created),
            parent_element("OrgnlBizQry", query),
        ),
        parent_element(
            report_tag,
            text_element("Id", report.report_id),
            parent_element(pagination_tag, pagination),
            text_element("ElctrncSeqNb", None if report.sequence is None else str(report.sequence)),
            datetime_element("CreDtTm", report.created),
            parent_element(
                "FrToDt",
                datetime_element("FrDtTm", report.begin),
                datetime_element("ToDtTm", report.end),
            ),
            _build_report_account(servicer, report),
            *(_build_balance(report.money, balance) for balance in report.balances),
            _build_summary(report) if report.page == 1 and report.is_last else "",
            *(_build_entry(report.money, entry) for entry in report.entries),
        ),
    )
    return build_xml_file(header, document_element(report.name, content))


def _format_bool(value: bool) -> str:
    return "true" if value else "false"


def _build_report_account(servicer: Agent, report: Report) -> str:
    """Return the `Acct` element for the account being reported, including the bank that services
    it.

    The other account elements of a report omit the servicer.
    """
    account_xml = account_element("Acct", report.account).removesuffix("</Acct>")
    return f"{account_xml}{agent_element('Svcr', servicer)}</Acct>"


def _build_amount(money: Money, minor: int) -> str:
    """Return an amount element followed by its credit/debit indicator."""
    text = format_amount(abs(minor), money.decimals)
    direction = "DBIT" if minor < 0 else "CRDT"
    return f'<Amt Ccy="{money.currency}">{text}</Amt><CdtDbtInd>{direction}</CdtDbtInd>'


def _build_balance(money: Money, balance: Balance) -> str:
    as_of = balance.at
    return parent_element(
        "Bal",
        parent_element(
            "Tp",
            parent_element("CdOrPrtry", text_element("Cd", balance.kind)),
            parent_element(
                "SubTp", text_element("Cd", "INTM" if balance.is_intermediate else None)
            ),
        ),
        _build_amount(money, balance.minor),
        parent_element(
            "Dt",
            datetime_element("DtTm", as_of)
            if isinstance(as_of, datetime)
            else date_element("Dt", as_of),
        ),
    )


def _build_summary(report: Report) -> str:
    """Return the counts and sums of booked entries. A sum with more than 18 digits is omitted."""

    def build_total(tag: str, amounts: Sequence[int]) -> str:
        text = format_amount(sum(map(abs, amounts)), report.money.decimals)
        total = f"<Sum>{text}</Sum>" if len(text.replace(".", "")) <= 18 else ""
        return f"<{tag}><NbOfNtries>{len(amounts)}</NbOfNtries>{total}</{tag}>"

    amounts_minor = [entry.moved_minor for entry in report.entries if not entry.is_pending]
    return parent_element(
        "TxsSummry",
        build_total("TtlNtries", amounts_minor),
        build_total("TtlCdtNtries", [amount for amount in amounts_minor if amount > 0]),
        build_total("TtlDbtNtries", [amount for amount in amounts_minor if amount < 0]),
    )


def _build_entry(money: Money, entry: Entry) -> str:
    details = entry.details
    amount = _build_amount(money, entry.moved_minor)
    family = "ICDT" if entry.moved_minor < 0 else "RCDT"
    reference = text_element("AcctSvcrRef", entry.reference)
    status = "<Sts><Cd>PDNG</Cd></Sts>"
    if not entry.is_pending:
        day = date_element("Dt", entry.business_date or entry.booked.date())
        status = f"<Sts><Cd>BOOK</Cd></Sts><BookgDt>{day}</BookgDt><ValDt>{day}</ValDt>"
    codes = f"<Cd>{family}</Cd>{text_element('SubFmlyCd', details.family)}"
    return parent_element(
        "Ntry",
        text_element("NtryRef", entry.reference),
        amount,
        status,
        reference,
        f"<BkTxCd><Domn><Cd>PMNT</Cd><Fmly>{codes}</Fmly></Domn></BkTxCd>",
        parent_element(
            "NtryDtls",
            parent_element(
                "TxDtls",
                _build_references(details, reference),
                amount,
                _build_transaction_details(details, entry.booked),
            ),
        ),
        text_element("AddtlNtryInf", entry.note, 500),
    )


def _build_references(details: Details, servicer_reference: str) -> str:
    ids = details.ids
    return parent_element(
        "Refs",
        text_element("MsgId", details.message_id),
        servicer_reference,
        text_element("PmtInfId", details.batch_id),
        text_element("InstrId", ids.instruction),
        text_element("EndToEndId", ids.end_to_end),
        text_element("UETR", ids.uetr, 36),
        text_element("TxId", ids.transaction),
    )


def _build_transaction_details(details: Details, booked: datetime) -> str:
    """Return an entry's parties, agents, purpose, remittance information and return reason."""
    return_reason = details.return_reason
    return_info = ""
    if return_reason is not None:
        reason = reason_elements(return_reason.code, return_reason.texts)
        return_info = parent_element("RtrInf", reason)
    return "".join(
        (
            parent_element(
                "RltdPties",
                party_or_agent_element("Dbtr", details.debtor),
                account_element("DbtrAcct", details.debtor_account),
                party_or_agent_element("Cdtr", details.creditor),
                account_element("CdtrAcct", details.creditor_account),
            ),
            parent_element(
                "RltdAgts",
                agent_element("DbtrAgt", details.debtor_agent),
                agent_element("CdtrAgt", details.creditor_agent),
            ),
            code_element("Purp", details.purpose),
            _build_remittance(details.remittance),
            parent_element("RltdDts", datetime_element("TxDtTm", booked)),
            return_info,
        )
    )


def _build_remittance(remittance: Remittance | None) -> str:
    if remittance is None:
        return ""
    # Messages that an earlier release stored have only document numbers and references.
    structured = remittance.structured or (
        *(
            parent_element("Strd", parent_element("RfrdDocInf", text_element("Nb", number)))
            for number in remittance.documents
        ),
        *(
            parent_element("Strd", parent_element("CdtrRefInf", text_element("Ref", reference)))
            for reference in remittance.references
        ),
    )
    return parent_element(
        "RmtInf", *(text_element("Ustrd", text, 140) for text in remittance.texts), *structured
    )
