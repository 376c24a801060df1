"""Packet-level integration tests in a Weft lab."""

from .cluster import Cluster
from .faults import Fault
from .lab import Lab
from .place import Place
from .protocol import CommandError, LabError
from .wire import Sent, Tap

__all__ = ["Cluster", "CommandError", "Fault", "Lab", "LabError", "Place", "Sent", "Tap"]
