"""The alarms about the books. Payments settle without them."""

from typing import Final

from tallystick.node.alarms.alarm import Alarm, Severity, grown

BOOKS_ALARMS: Final = (
    Alarm(
        "BooksDown",
        Severity.TICKET,
        'up{tallystick="books"} == 0',
        60,
        "{{ $labels.node }} do not answer",
        "Nobody answers at {{ $labels.instance }}. Payments settle; history, statements, streams and webhooks stand still.",
    ),
    Alarm(
        "Web3DoorDown",
        Severity.TICKET,
        'up{tallystick="web3"} == 0',
        60,
        "{{ $labels.node }} does not answer",
        "Nobody answers at {{ $labels.instance }}. Ethereum's programs cannot pay or read there; everything else goes on.",
    ),
    Alarm(
        "BooksDatabaseDown",
        Severity.TICKET,
        "tallystick_books_up == 0",
        60,
        "The database of {{ $labels.node }} does not answer",
        "Questions are answered with 503. Nothing is lost: the books go on by themselves.",
    ),
    Alarm(
        "BooksBehind",
        Severity.TICKET,
        "tallystick_books_block_age_seconds > 60",
        60,
        "{{ $labels.node }} lag behind the ledger",
        "Their newest block is {{ $value | humanizeDuration }} old.",
    ),
    Alarm(
        "PaymentsLapse",
        Severity.TICKET,
        "tallystick_books_waiting_lapsing > 0",
        0,
        "Payments wait for a decision, and lapse before the next working day",
        "{{ $value }} payments wait for a person. `tallystick waiting list` names each bank's own, and until when.",
    ),
    Alarm(
        "WebhooksGivenUp",
        Severity.TICKET,
        "tallystick_books_webhook_events_given_up > 0",
        0,
        "{{ $labels.node }} have given up webhook events",
        "{{ $value }} events did not arrive within three days, and nobody tries to send them any more.",
    ),
    Alarm(
        "CacheSilent",
        Severity.TICKET,
        grown("tallystick_books_cache_errors_total"),
        600,
        "{{ $labels.node }} cannot use their Redis",
        "{{ $value | humanize }} times within ten minutes it did not answer as it should. The books answer from their database.",
    ),
    Alarm(
        "CacheForged",
        Severity.PAGE,
        grown("tallystick_books_cache_refused_total"),
        0,
        "Somebody else writes into the Redis of {{ $labels.node }}",
        "{{ $value | humanize }} entries within ten minutes were not written by these books. None was shown to anybody.",
    ),
    Alarm(
        "BooksDiffer",
        Severity.PAGE,
        'tallystick_books_open_alarms{kind="balance"} > 0',
        0,
        "{{ $labels.node }} show another balance than the ledger",
        "The certified state of {{ $value }} accounts says something else.",
    ),
    Alarm(
        "TwoBlocks",
        Severity.PAGE,
        'tallystick_books_open_alarms{kind="two-blocks"} > 0',
        0,
        "The members have certified two blocks at one height",
        "{{ $labels.node }} hold both. More members lie than the network tolerates: stop paying.",
    ),
    Alarm(
        "HistoryGone",
        Severity.TICKET,
        'tallystick_books_open_alarms{kind="history-gone"} > 0',
        0,
        "No node has the blocks that {{ $labels.node }} need next",
        "The books stand still until somebody gives them these blocks.",
    ),
    Alarm(
        "PeopleKeysMismatch",
        Severity.TICKET,
        'tallystick_books_open_alarms{kind="people-keys"} > 0',
        0,
        "The store and the key database of {{ $labels.node }} do not match",
        "Erased data may be present, or records may lack their keys. GET /v1/status has the details.",
    ),
)
