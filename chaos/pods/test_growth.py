"""A Database expands its volumes, rotates its passwords and changes its MySQL or MariaDB major version, under writes.

The volumes are tmpfs mounts. This test acts as the storage provider that expands them.
"""

from commands import wait_for, wait_for_success
from database import Database
from kubernetes import ENGINE, PROD, STATE, install_regent, load_server_image, provision, server_image
from workload import Writer

NODES = ("n1", "n2", "n3")
HEALTHY = {"says": "^$", "copies": "3/3"}


def on_volume(node, script):
    return provision("node.sh", "exec", node, "sh", "-ec", script, "sh", STATE / node / "volumes/growing")


def create_volumes():
    for node in NODES:
        PROD.kubectl("delete", f"pv/{node}-growing", "--ignore-not-found")
        on_volume(node, 'mkdir -p "$1"; ! mountpoint -q "$1" || umount "$1"; mount -t tmpfs -o size=1G,mode=755 growing "$1"')
        on_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]}
        spec = {
            "capacity": {"storage": "1Gi"},
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": "growing",
            "local": {"path": f"{STATE}/{node}/volumes/growing"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [on_node]}},
        }
        PROD.apply("v1", "PersistentVolume", f"{node}-growing", spec=spec)
    local = {"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"}
    PROD.apply("storage.k8s.io/v1", "StorageClass", "growing", allowVolumeExpansion=True, **local)


def expand_volumes():
    """Gives each volume the size that its claim requests, and returns the sizes."""
    for claim in PROD.get("pvc")["items"]:
        volume, requested = claim["spec"]["volumeName"], claim["spec"]["resources"]["requests"]
        if requested != claim["status"]["capacity"]:
            on_volume(volume.removesuffix("-growing"), f'mount -o remount,size={requested["storage"].rstrip("i")} "$1"')
            PROD.patch(f"pv/{volume}", spec={"capacity": requested})
            PROD.patch(f"pvc/{claim['metadata']['name']}", "--subresource=status", status={"capacity": requested})
    return PROD.field("pvc", ".items[*].status.capacity.storage").split()


def fill(node, percent):
    size, used = map(int, on_volume(node, 'df -B1 --output=size,used "$1"').split()[-2:])
    on_volume(node, f'head -c {size * percent // 100 - used} /dev/zero >>"$1/ballast" || [ {percent} -gt 100 ]')


def grow(shop, writer):
    fill("n2", 85)
    wait_for("larger volumes", lambda: expand_volumes() == ["2Gi"] * 3, pause=1)
    writer.report_gap("one volume was 85% full")
    for node in NODES:
        fill(node, 101)
    wait_for("larger volumes", lambda: expand_volumes() == ["3Gi"] * 3, pause=1)
    shop.wait_for_status(300, **HEALTHY)
    writer.report_gap("all volumes were completely full")
    for node in NODES:
        on_volume(node, 'rm "$1/ballast"')


def upgrade(shop, writer, version):
    shop.change(version=version)
    shop.wait_for_status(420, says=f"regent.dev/upgrade={version}")
    writer.report_gap(f"one replica runs {version}")
    shop.annotate(f"upgrade={version}")
    shop.wait_for_status(600, dataVersion=f"^{version}", **HEALTHY)
    writer.report_gap(f"all members run {version}")


def test_growth():
    install_regent(databases={"enabled": True})
    old, new = {"mysql": "8.4", "mariadb": "10.11"}.get(ENGINE), server_image().split(":")[1]
    if old:
        load_server_image(old)
    PROD.create()
    create_volumes()
    shop = Database().create(version=old or new, storageLimit="5Gi", storageClass="growing", backup={"store": "none"})
    wait_for_success("the first table", lambda: shop.sql(Writer.TABLE))
    shop.wait_for_status(**HEALTHY)
    with shop.under_stress() as writer:
        grow(shop, writer)
        shop.annotate("new-passwords=24h")
        shop.wait_for_status(passwords_says="^the Secrets have new passwords")
        writer.report_gap("the passwords are rotated")
        if old:
            upgrade(shop, writer, new)
    assert PROD.get("pvc/data-shop-0")["metadata"]["annotations"]["regent.dev/data"] == f"{ENGINE} {new}"
