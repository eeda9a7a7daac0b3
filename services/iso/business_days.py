"""Answers a camt.018 from the currencies' calendars, which are read from the nodes with a proof."""

from datetime import date
from typing import Final
from zoneinfo import ZoneInfo

from tallystick.network.iso20022.business_day_writer import DayError, DayReport
from tallystick.network.iso20022.identifier_codes import currency_fault
from tallystick.network.iso20022.values import BusinessDayCriteria, BusinessDayRequest
from tallystick.network.proofs.business_calendar import CalendarRecord
from tallystick.network.wire.errors import OperationalError
from tallystick.network.wire.transactions.queues import date_number, date_of
from tallystick.services.iso.identity import is_invalid_token
from tallystick.services.iso.network_rules import NetworkRules
from tallystick.services.iso.report_entries import moment_at
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import Denied, WalletError

REPORTS_MAX: Final = 1_000
"""Maximum number of combinations of date and currency in one request."""

_EVENTS: Final = ("OPEN", "CUSTOMER_CUTOFF", "INTERBANK_CUTOFF", "CLOSE")
_NOT_READABLE: Final = DayError(
    "NARR", "The gateway's token may not read calendars. Give it the scope read:own."
)


async def business_days(
    wallet: Wallet, rules: NetworkRules, request: BusinessDayRequest, now_ms: int, zone: ZoneInfo
) -> list[DayReport | DayError]:
    """Return a report or an error for each requested date and currency.

    Raises:
        OperationalError: The nodes cannot be reached.
    """
    try:
        await wallet.learn_assets()
    except WalletError as error:
        if isinstance(error, Denied) and not is_invalid_token(error):
            return [_NOT_READABLE]
        raise OperationalError(f"cannot read the list of assets: {error.sentence}") from None
    known = sorted(it for it in wallet.terms.exponents if len(it) == 3 and not currency_fault(it))
    wanted = dict.fromkeys(
        (each.day, currency)
        for each in dict.fromkeys(request.criteria) or [BusinessDayCriteria(None, ())]
        for currency in each.currencies or known
    )
    if len(wanted) > REPORTS_MAX:
        return [DayError("NARR", f"Request at most {REPORTS_MAX} dates and currencies at a time.")]
    named = {currency for _, currency in wanted}
    calendars: dict[str, CalendarRecord] = {}
    for currency in named.intersection(known):
        if (calendar := await rules.calendar(currency, since_ms=now_ms)) is None:
            return [_NOT_READABLE]
        calendars[currency] = calendar
    return [
        day_report(currency, calendars[currency], day, now_ms, zone)
        if currency in calendars
        else DayError("AM03", f"Currency {currency} is not supported on this network.")
        for day, currency in wanted
    ] or [DayError("AM03", "The network has no currencies.")]


def day_report(
    currency: str, calendar: CalendarRecord, asked: date | None, now_ms: int, zone: ZoneInfo
) -> DayReport | DayError:
    """Report a business date of a currency. By default it is the one that is open or opens next."""
    current, today = calendar.day_at(now_ms), moment_at(now_ms, zone).date()
    day = current
    if asked is not None:
        day = next((it for it in calendar.days if it.date == date_number(asked)), None)
    if day is None and current is None and asked in (None, today):
        return DayReport(currency, today, "ACTV")
    if day is None:
        return DayError("DT01", f"The current calendar of {currency} has no business day {asked}.")
    status = "CLSD"
    if day.open_ms <= now_ms < day.close_ms:
        status = "ACTV" if now_ms < day.customer_cutoff_ms else "CLSG"
    instants = day.open_ms, day.customer_cutoff_ms, day.interbank_cutoff_ms, day.close_ms
    events = [(name, moment_at(at, zone)) for name, at in zip(_EVENTS, instants, strict=True)]
    return DayReport(currency, date_of(day.date), status, events)
