"""Drills of `binnacle up` on several machines. The README lists the modules."""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "clients"))
