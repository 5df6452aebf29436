"""Published etcd procedures. They run on the network namespaces of the drills."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "faults" / "drills"))
