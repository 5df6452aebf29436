"""Drills of `binnacle up` on several machines. The README lists the modules."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "nodes"))
sys.path.append(str(Path(__file__).resolve().parents[3] / "clients"))
