"""Writes the agents that a sender has left to their defaults, as a clearing system would.

Other banks' gateways and hubs rely on them, and receive them in every payment.
"""

from dataclasses import replace

from tallystick.network.iso20022.messages import Message
from tallystick.network.iso20022.values import Agent, CustomerTransfer, Return
from tallystick.network.iso20022.xml_writer import agent_element


def find_omitted_agents(message: Message) -> dict[str, Agent]:
    """Return, by tag, the agents that a payment lacks and that other banks require."""
    match message.content:
        case CustomerTransfer(instructing=instructing):
            agents = {"InstgAgt": instructing}
        case Return(instructing=instructing, instructed=instructed):
            agents = {"InstgAgt": instructing, "InstdAgt": instructed}
        case _:
            return {}
    document = message.canonical.partition(b"<SplmtryData>")[0]
    return {tag: agent for tag, agent in agents.items() if f"<{tag}>".encode() not in document}


def add_omitted_agents(message: Message) -> Message:
    """Return a message with its omitted agents, which are the last elements of a group header."""
    if not (agents := find_omitted_agents(message)):
        return message
    header, end_tag, body = message.canonical.decode().partition("</GrpHdr>")
    start, *instructed = header.partition("<InstdAgt>")
    added = (agent_element(tag, agent) for tag, agent in agents.items())
    return replace(message, canonical="".join((start, *added, *instructed, end_tag, body)).encode())
