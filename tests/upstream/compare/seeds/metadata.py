"""What is the same for all kinds: metadata, options, patches."""

from compare.area import Area
from compare.seeds.common import LABELS, UID, D

area = Area()
seed, example, cases = area.seed, area.example, area.cases


def metadata() -> None:
    owner = D(apiVersion="apps/v1", kind="Deployment", name="o", uid=UID, controller=True, blockOwnerDeletion=True)
    seed(
        "metadata",
        "v1 ConfigMap",
        D(
            metadata=D(
                labels=LABELS, annotations={"example.com/a": "b"}, finalizers=["example.com/f"], ownerReferences=[owner]
            )
        ),
    )


metadata()
