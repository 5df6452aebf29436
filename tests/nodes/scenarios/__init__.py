"""What operators of nodes do, each on machines of its own."""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "clients"))
