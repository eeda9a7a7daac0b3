"""Every benchmark keeps its released name and flags, and refuses a number that is out of range."""

import re

import pytest

import bench

RELEASED_FLAGS = {
    "settling": "seconds engine latency-seconds batch connections single kills plain quick json keep",
    "growth": "accounts seconds rounds json",
    "join": "seconds json",
    "books": "seconds payments json",
    "cache": "payments seconds rounds json",
    "kinds": "rounds",
    "controls": "rounds accounts authorizations block-ms",
    "budget": "level rounds kind shape verbose",
    "queues": "rounds banks block-ms",
    "netting": "cases nodes",
    "liquidity": "payments banks seed csv json",
    "requests": "count json",
    "sdk": "payments tasks rounds json",
    "finality": "engine validators round-trips payments json",
    "ids": "rounds json",
    "iso": "payments kind single between-banks json",
    "end-to-end": "payments in-flight seconds names creditors members timeout confidential production memory json",
    "failover": "seconds rate confidential keep json",
    "screened": "payers payments rounds names members json",
    "signers": "payments rounds json",
    "iso20022": "orders rounds json",
    "fraud": "seconds rounds json",
    "screening": "names queries ofac un pairs variants customers seed json",
    "monitoring": "seed",
    "web3": "seconds connections json",
    "amlsim": "json",
    "disk": "idle payments rate json",
    "endurance": "minutes every json",
    "export": "payments days json",
    "shards": "payments accounts interbank postgres json",
    "feeds": "banks rate batch seconds json",
    "replay": "people days rounds json",
}


@pytest.mark.parametrize("name", RELEASED_FLAGS)
def test_benchmark_has_its_released_flags(name, capsys):
    assert name in bench.BENCHES
    with pytest.raises(SystemExit, match="0"):
        bench.main([name, "--help"])
    flags = re.findall(r"(?m)^  --([a-z-]+)", capsys.readouterr().out)
    assert set(RELEASED_FLAGS[name].split()) <= set(flags)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("sdk --tasks 0", "--tasks: must be at least 1"),
        ("finality --validators 4 33", "--validators: must be at least 1 and at most 32"),
        ("ids --rounds many", "--rounds: invalid number value"),
        ("many-banks --banks 1", "--banks: must be at least 2"),
        ("--connections 6", "--connections must be a multiple of 4"),
    ],
)
def test_invalid_number_is_explained(words, message, capsys):
    with pytest.raises(SystemExit, match="2"):
        bench.main(words.split())
    assert message in capsys.readouterr().err
