"""Packet-level integration tests in a Weft lab."""

from .faults import Fault
from .lab import Lab
from .place import Place
from .protocol import LabError
from .wire import Sent, Tap

__all__ = ["Fault", "Lab", "LabError", "Place", "Sent", "Tap"]
