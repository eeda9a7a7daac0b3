"""The `install` commands, which set up a node, observer, books service, web3 server, relay, gateway
or fraud service under systemd.
"""
