"""Runs a network of real processes on this machine, with a lightweight client and a continuous
payment load.
"""
