#!/usr/bin/env python3
"""The test bed for shell scripts, which call it through lib.sh.

cli.py run COMMAND...                          runs a command in a sandbox
cli.py switch WORK ADDRESS                     creates the sandbox's switch
cli.py host WORK NAME ADDRESS [IMAGE POD_CIDR] boots a host, optionally with containerd, and prints the PID of its init
"""

import json
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from testbed import containers, images, network, sandbox
from testbed.machine import Machine


def prepare_kubelet(machine: Machine, image: str, pod_cidr: str) -> None:
    """Starts containerd with busybox as `image`, and writes lines to append to a KubeletConfiguration."""
    made = images.Images()
    made.image(image, [made.layer(images.build_busybox())], Cmd=["sleep", "inf"])
    containers.start_runtime(machine, made, pod_cidr, image)

    settings = machine.kubelet_settings() | {"resolvConf": "", "failSwapOn": False, "nodeStatusUpdateFrequency": "1s"}
    lines = [f"{key}: {json.dumps(value)}\n" for key, value in settings.items() if key not in ("apiVersion", "kind")]
    machine.write("home/kubelet-settings", "".join(lines))


def main() -> None:
    match sys.argv[1:]:
        case ["run", *command]:
            sys.exit(sandbox.run(command))
        case ["switch", work, address]:
            network.create_switch(Path(work), address)
        case ["host", work, name, address, *runtime]:
            machine = Machine(name, Path(work), Path(work), network.BRIDGE, f"{address}/24")
            if runtime:
                prepare_kubelet(machine, *runtime)
            print(machine.init)
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
