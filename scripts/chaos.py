"""Break one bank's instances and database under steady traffic, and check that no payment suffers.

The bank has two instances of each service, and PostgreSQL under Patroni. Three banks' hubs send
payments, files, pain.001 orders, recalls and returns over HTTPS. Every kind of fault occurs at
least once. Three kinds lose data while payments are held, queued, awaiting approval and in flight.
Parties are listed and frozen meanwhile, and officers confirm or clear their hits, some late.
Afterwards, each stored message must be blocked or have one final status, which agrees with the
ledger, and each clean payment its delivery and notifications. The example hub keeps each bank's
books: each debit must end as one credit, refund or block, and the balances must reconcile. The seed
fixes the traffic and the faults, but not their timing. Installing the servers requires root.
"""

import argparse
import math
import random
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import cycle
from pathlib import Path
from typing import Final

from localnet.errors import ScriptError
from localnet.hub_accidents import lose_commits, open_gap, require_lost_message, restore_backup
from localnet.hub_customers import CUSTOMER_MIX, CustomerTraffic
from localnet.hub_pending import PendingPayments, poll_wallets
from localnet.hub_sanctions import Sanctions
from localnet.hub_traffic import HubTraffic, run_hubs
from localnet.production_instances import LEASES, BankInstance
from localnet.waiting import TIMEOUT_S, wait_until

ACCIDENTS: Final = {"restore": restore_backup, "lossy-failover": lose_commits, "gap": open_gap}
FAULTS: Final = ("destroy", "kill", "freeze", "cut", "failover", "restart", *ACCIDENTS)
INCOMING_FILE_SIZE: Final = 2
EXAMPLES_MAX: Final = 5
VALIDITY_S: Final = 600
"""The network's longest validity. A payment's deadline, which is at least half of it, must outlast
an outage, and the nodes begin to prune after twice this time.
"""


@dataclass(slots=True)
class Campaign:
    """A series of faults, one at a time. A file is submitted just before each."""

    traffic: HubTraffic
    rng: random.Random
    outage_s: float = 60.0
    """How long an instance stays frozen or cut off."""
    restarts_all: bool = True
    """Whether `restart` includes the validators and the other bank's services."""
    faults: Sequence[str] = FAULTS
    file_sizes: Sequence[int] = (520, 40, 40, 40, 40)
    """A gateway stores 500 messages in one transaction."""
    rounds_per_fault: float = math.inf
    """Limits the steady traffic, of which a slower machine otherwise has more to recover."""
    fault_counts: Counter[str] = field(default_factory=Counter)
    sanctions: Sanctions = field(init=False)

    def __post_init__(self) -> None:
        self.sanctions = Sanctions(self.traffic, self.rng)

    def run(self, minutes: float, per_s: float = 1.0) -> list[str]:
        """Inject faults for `minutes`, and return the discrepancies that remain."""
        self.traffic.rounds_max = 0
        self.traffic.start(per_s, CUSTOMER_MIX)
        started_s, faults = time.monotonic(), list[str]()
        for file_size in cycle(self.file_sizes):
            if (
                self.fault_counts.keys() == set(self.faults)
                and time.monotonic() > started_s + 60 * minutes
            ):
                break
            faults = faults or self.rng.sample(self.faults, len(self.faults))
            fault = faults.pop()
            time.sleep(self.rng.uniform(1.0, 3.0))
            if fault == "gap" and self.fault_counts[fault]:
                continue  # it lasts more than twice the validity
            self.traffic.rounds_max += self.rounds_per_fault
            if fault in ACCIDENTS or not self.fault_counts:
                self.sanctions.cause_late_hits()
            inject = self._lose_data if fault in ACCIDENTS else self._inject
            inject(fault, file_size, time.monotonic() - started_s)
            self.fault_counts[fault] += 1
            self.traffic.count_tasks()
        self.traffic.rounds_max = math.inf  # in case no instant payment has met its deadline yet
        wait_until(self.traffic.has_sent_every_kind, "the hubs have stopped paying", 5 * TIMEOUT_S)
        problems = self.traffic.finish(lambda: poll_wallets(self._review_hits, "the review fails"))
        if problems:
            print(self.sanctions.describe_stopped_payments(), flush=True)
        return problems

    def _review_hits(self) -> bool:
        """Return True after one complete review. The audit reports any payment that it leaves."""
        self.sanctions.review_hits()
        return True

    def summarize(self) -> str:
        records = self.traffic.records
        faults = ", ".join(f"{count} x {kind}" for kind, count in sorted(self.fault_counts.items()))
        kinds = Counter(order.message_type[:8] for order in records.orders)
        failures = sum(len(hub.failure_times_s) for hub in self.traffic.hubs.values())
        return (
            f"{faults}\n{kinds['pacs.008']} payments, {kinds['pacs.004']} returns and "
            f"{len(records.recalls)} recalls; {len(records.stopped)} payments of listed or frozen "
            f"parties; {failures} failed requests; "
            f"{len(self.traffic.unconfirmed)} submissions were neither stored nor resent\n"
            f"instant payments: {dict(self.traffic.count_instant_statuses().most_common())}"
        )

    def _lose_data(self, fault: str, file_size: int, elapsed_s: float) -> None:
        """Cause an accident, after which the database knows only half of the pending payments."""
        print(f"{time.strftime('%X')} {elapsed_s:5.0f} s  {fault}", flush=True)
        traffic, bank = self.traffic, self.traffic.network.redundant_bank
        pending, sanctions = PendingPayments(traffic, self.rng), self.sanctions
        namesake = sanctions.clear_namesake()
        sanctions.send_stopped_payments()
        pending.add()
        since_s, earlier = time.monotonic(), [*traffic.sent_s]
        finished = set(earlier).difference(traffic.list_unfinished(earlier))
        with ACCIDENTS[fault](traffic):
            sanctions.reverse_clearing(namesake)
            sanctions.restrict_pending_parties()
            sanctions.send_stopped_payments()
            pending.add()
            traffic.send_file(bank.bic, file_size)
            self._send_incoming_files(INCOMING_FILE_SIZE)
            traffic.send_instant_payments()
            time.sleep(self.rng.uniform(0.2, 1.0 + file_size / 400))
        if fault != "gap":
            require_lost_message(traffic, pending.orders[-1].uetr)
            exposed = {*traffic.sent_s} - finished
            traffic.records.forgotten |= {
                order.uetr for order in exposed if order.debtor.bic == bank.bic
            }
            traffic.lost_offers |= {o.uetr for o in [*traffic.sent_s] if o.creditor.bic == bank.bic}
            sanctions.recover()
        bank.wait_until_ready()
        traffic.is_paused = False
        sanctions.send_stopped_payments(2)
        traffic.resend(bank.bic, since_s)
        pending.finish()
        # On a slow machine, the recovery can outlast the time for an approval or a review.
        expired_s = time.monotonic() - traffic.network.validity_s / 2
        traffic.records.overdue |= {o.uetr for o in pending.orders if traffic.sent_s[o] < expired_s}
        sanctions.fund_queue()
        poll_wallets(sanctions.review_hits, "a payment with a hit is still pending")

    def _inject(self, fault: str, file_size: int, elapsed_s: float) -> None:
        network, rng = self.traffic.network, self.rng
        bank, service = network.redundant_bank, rng.choice(list(LEASES))
        victim = rng.choice([bank.find_lease_holder(service), rng.choice(bank.instances)])
        if fault != "kill" and (rng.random() < 0.5 or fault != "freeze"):
            service = ""
        target = "" if fault in ("failover", "restart") else f"instance {victim.name} {service}"
        print(f"{time.strftime('%X')} {elapsed_s:5.0f} s  {fault} {target}", flush=True)
        if rng.random() < 0.7:
            self.traffic.send_file(bank.bic, file_size, victim.get_relay_port(bank.gateway_port))
        else:
            self._send_incoming_files(file_size)
        self.sanctions.send_stopped_payments()
        self.traffic.send_instant_payments()
        time.sleep(rng.uniform(0.0, 0.2 + file_size / 400))
        self._disrupt(fault, victim, service)
        bank.wait_until_ready()

    def _send_incoming_files(self, size: int) -> None:
        """Have all other banks pay at once, so that their envelopes can share a commit."""
        for bic in self.traffic.list_counterparties(self.traffic.network.bank_b.bic):
            self.traffic.send_file(bic, size)

    def _disrupt(self, fault: str, victim: BankInstance, service: str) -> None:
        network, downtime_s = self.traffic.network, self.rng.uniform(0.0, self.outage_s / 6)
        match fault:
            case "destroy":
                victim.destroy()
                time.sleep(downtime_s)
                victim.start()
            case "kill":
                with victim.interrupt(signal.SIGKILL, service):
                    time.sleep(downtime_s)
            case "freeze":
                with victim.interrupt(signal.SIGSTOP, service):
                    time.sleep(self.outage_s)
            case "cut":
                with victim.cut_network():
                    time.sleep(self.outage_s)
            case "failover":
                network.cluster.fail_over()
            case _:
                for instance in network.redundant_bank.instances:
                    instance.restart()
                if not self.restarts_all:
                    return
                for name, party in network.consortium.node_owners.items():
                    party.signal(name, signal.SIGTERM)
                    party.start(name)
                    party.wait_ready(name)
                network.bank_a.restart()


def format_problems(problems: list[str]) -> str:
    """Return the count and a few examples of each kind of discrepancy."""
    lines = []
    for kind, count in Counter(problem.partition(":")[0] for problem in problems).items():
        examples = [problem for problem in problems if problem.startswith(kind)][:EXAMPLES_MAX]
        lines += [f"{count} x {kind}", *(f"  {example}" for example in examples)]
    return "\n".join(lines)


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser("chaos", description=__doc__)
    parser.add_argument("--minutes", type=float, default=10.0)
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    parser.add_argument("--outage", type=float, default=60.0, help="seconds of a freeze or a cut")
    parser.add_argument("--rate", type=float, default=1.0, help="submissions a second by each hub")
    parser.add_argument("--confidential", action="store_true", help="use a confidential network")
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=FAULTS)
    parser.add_argument(
        "--validity",
        type=int,
        default=VALIDITY_S,
        help="seconds that a transaction can be valid; a recovery must take less than half of it",
    )
    options = parser.parse_args(arguments)
    folder = Path(tempfile.mkdtemp(prefix="tallystick-chaos-"))
    print(f"seed {options.seed}; the logs are in {folder}, and are kept on failure", flush=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # stop the servers
    try:
        with run_hubs(
            folder,
            options.seed,
            options.confidential,
            options.validity,
            traffic_class=CustomerTraffic,
            has_third_bank=True,
        ) as traffic:
            campaign = Campaign(
                traffic,
                random.Random(f"faults {options.seed}"),
                options.outage,
                faults=options.faults,
            )
            problems = campaign.run(options.minutes, options.rate)
    except ScriptError as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    print(campaign.summarize())
    if problems:
        print(format_problems(problems), file=sys.stderr)
        return 1
    print("every status, delivery, notification, booking and balance agrees with the ledger")
    shutil.rmtree(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
