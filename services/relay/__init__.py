"""The relay (`tallystick relay`), which publishes account entries from the books database to Kafka
as CloudEvents.
"""
