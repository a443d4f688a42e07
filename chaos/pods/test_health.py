"""The table of chaos/blackbox/health_table.py on Kubernetes, whose objects are further surfaces."""

import os
import shutil
import signal
import time
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from commands import CHAOS, Failed, run, step, wait_for
from database import Database, is_true
from health_judge import watched
from health_surfaces import Claim
from health_table import ROWS, Member, Platform
from health_truth import CLUSTER
from kubernetes import ENGINE, PROD, install_regent, provision, remove_tenants
from repository import Repository
from statefulset import SERVER_PORT, Login

# The kubelet wants three failed probes, 5 s apart. The test's control plane gives a silent node 16 s.
READINESS_DELAY = 20


class Pod(Member):
    def __init__(self, pod):
        self.name, self.node = pod["metadata"]["name"], pod["spec"]["nodeName"]
        self.update(pod)

    def update(self, pod):
        """A pod gets another address when its node starts again."""
        self.uid = pod["metadata"]["uid"]
        self.address = pod["status"].get("podIP") or self.address

    def pids(self):
        for pid in filter(str.isdigit, os.listdir("/proc")):
            with suppress(OSError), open(f"/proc/{pid}/cgroup") as groups:
                if f"pod{self.uid}" in groups.read():
                    yield int(pid)

    def inside(self):
        if not (pids := self.processes(bool)):
            raise Failed(f"{self.name} does not run")
        return ["nsenter", f"--net=/proc/{pids[0]}/ns/net"]

    def lost(self):
        return self._node("stop", "start")

    def frozen(self):
        return self._node("freeze", "thaw")

    def cut_off(self):
        return self._node("cut", "mend")

    def agent_killed(self):
        """The kubelet starts it again."""
        os.kill(self.agent()[0], signal.SIGKILL)
        return nullcontext()

    def restore(self):
        PROD.kubectl("exec", self.name, "-c", "regent-archive", "--", "/regent-bin/regent", "restore", "--drill", "--kubernetes")

    @contextmanager
    def _node(self, verb, remedy):
        provision("node.sh", verb, self.node)
        try:
            yield
        finally:
            provision("node.sh", remedy, self.node)


class Kubernetes(Platform):
    def __init__(self, shop, repository, home):
        secret, members = PROD.secret("shop-regent"), [Pod(pod) for pod in shop.pods()]
        (home / "ca").write_text(PROD.get("configmap/shop-regent")["data"]["ca.crt"])
        (home / "token").write_text(secret["token"])
        (home / "resolv.conf").write_text(PROD.kubectl("exec", "shop-0", "-c", "database", "--", "cat", "/etc/resolv.conf"))
        image = Path(f"/proc/{members[0].agent()[0]}/root")
        shutil.copy(image / "regent", home)
        shutil.copy(image / "regentctl", home / "kubectl-regent")
        options = dict(line.split(" = ") for line in repository.options_file.read_text().splitlines())
        super().__init__(members, home, home / "ca", home / "token", SERVER_PORT, urlsplit(options["aws_endpoint"]).port)
        self.shop, self.owner, self.agent_login = shop, shop.login(), Login("regent", secret["admin"])
        root = Path(run(CHAOS / "rootfs/build.sh", ENGINE, quiet=True).strip())
        # Debian's /usr/bin/psql is a Perl script, which takes longer than the query.
        path = [f"/{folder.relative_to(root)}" for folder in root.glob("usr/lib/postgresql/*/bin")] + [os.environ["PATH"]]
        self.chroot = ["chroot", root, "env", f"PATH={':'.join(path)}"]
        agent = members[-1].agent()[0]
        token = [line for line in Path(f"/proc/{agent}/environ").read_text().split("\0") if line.startswith("REGENTCTL_")]
        self.in_last_pod = ["env", *token, "nsenter", f"--target={agent}", "--mount", "--net"]
        self.read_service = PROD.field("service/shop-replicas", ".spec.clusterIP")

    def regent(self):
        """It runs beside the cluster with a pod's resolver, so no fault of a node hits it."""
        with_resolver = 'mount --bind "$0" /etc/resolv.conf && exec "$@"'
        return ["unshare", "--mount", "sh", "-c", with_resolver, self.programs / "resolv.conf", self.programs / "regent"]

    def ctl(self, *args):
        """The console needs the plugin. The rest runs in a pod, without the CPU that `kubectl exec` takes each second."""
        if args[0] == "console":
            return [self.programs / "kubectl-regent", *args, "--namespace", PROD.name]
        return [*self.in_last_pod, "/regentctl", *args]

    def client(self, address, port):
        return [*self.chroot, *self.owner.client(port, address)]

    def admin(self, member):
        return [*member.inside(), *self.chroot, *self.agent_login.client(SERVER_PORT)]

    def assert_rollout_waits(self):
        before, memory = self.shop.identity(), PROD.field(self.shop.resource, ".spec.memory")
        self._change(memory="1100Mi")
        try:
            # Time for the StatefulSet's controller to delete a pod.
            time.sleep(3)
            assert PROD.field("statefulset/shop", ".spec.updateStrategy.rollingUpdate.partition") == "3"
            assert self.shop.identity() == before and not PROD.field("pods", ".items[*].metadata.deletionTimestamp")
        finally:
            self._change(memory=memory)

    def _change(self, **spec):
        before = PROD.field("statefulset/shop", ".status.updateRevision")
        self.shop.change(**spec)
        wait_for("another template", lambda: PROD.field("statefulset/shop", ".status.updateRevision") != before, 60)

    def objects(self, _):
        found = PROD.get("databases,pods,poddisruptionbudgets,endpointslices")["items"]
        named = {(item["kind"], item["metadata"]["name"]): item for item in found}
        yield from database_claims(named["Database", "shop"]["status"])
        budget = named["PodDisruptionBudget", "shop-regent"]
        yield Claim("disruption budget", CLUSTER, "redundant", budget["status"]["disruptionsAllowed"] > 0)
        # A pod that is not ready would hide a budget that Regent has left open.
        yield Claim("maxUnavailable of the budget", CLUSTER, "redundant", budget["spec"]["maxUnavailable"] > 0)
        readers, writers = endpoints(found, "shop-replicas"), endpoints(found, "shop-primary")
        for member in self.members:
            yield Claim("endpoints of shop-replicas", member.name, "readable_replica", member.name in readers)
            yield Claim("endpoints of shop-primary", member.name, "routed_primary", member.name in writers)
            if pod := named.get(("Pod", member.name)):
                member.update(pod)
                yield from pod_claims(member.name, pod)

    def read_service_sessions(self, surfaces):
        return surfaces.reads("Service shop-replicas", self.read_service, SERVER_PORT, "readable_replica")


def database_claims(status):
    conditions = {condition["type"]: condition for condition in status["conditions"]}
    for name, fact in {"Serving": "serving", "Redundant": "redundant", "Recoverable": "archiving"}.items():
        yield Claim(f"condition {name}", CLUSTER, fact, is_true(status, name), words=conditions[name].get("message", ""))
    # A pending rollout is another reason not to be ready.
    if is_true(status, "Settled") or is_true(status, "Ready"):
        yield Claim("condition Ready", CLUSTER, "complete", is_true(status, "Ready"), words=status["says"])
    yield Claim("status.copies", CLUSTER, "redundant", status["copies"] == "3/3", words=status["copies"])


def pod_claims(name, pod):
    role = pod["metadata"]["labels"].get("regent.dev/role", "")
    yield Claim("label role=replica", name, "readable_replica", role == "replica", words=role)
    yield Claim("label role=primary", name, "routed_primary", role == "primary", words=role)
    # A pod is ready while its agent runs, whatever its server does.
    yield Claim("pod readiness", name, "agent", is_true(pod["status"], "Ready"), delay=READINESS_DELAY)


def endpoints(objects, service):
    slices = [item for item in objects if item["metadata"].get("labels", {}).get("kubernetes.io/service-name") == service]
    listed = [endpoint for item in slices for endpoint in item.get("endpoints") or []]
    return {endpoint["targetRef"]["name"] for endpoint in listed if endpoint["conditions"].get("ready")}


@pytest.fixture(autouse=True)
def empty_cluster():
    """Replaces that of conftest.py, because the rows share one Database."""


@pytest.fixture(scope="module")
def table(tmp_path_factory):
    if not shutil.which("nft"):
        run(CHAOS / "install.sh", "nftables")
    remove_tenants()
    install_regent(databases={"enabled": True})
    PROD.create().add_s3_keys()
    repository = Repository()
    shop = Database().create(members=3, backup={"store": repository.url, "secret": "keys"})
    wait_for("three nodes", lambda: len({pod["spec"].get("nodeName") for pod in shop.pods()} - {None}) == 3)
    # No row stops this node. A lost controller would add its Lease of 15 s to every answer.
    safe_node = {"kubernetes.io/hostname": PROD.field("pod/shop-2", ".spec.nodeName")}
    install_regent(databases={"enabled": True}, nodeSelector=safe_node)
    shop.wait_until_ready()
    shop.wait_for_condition("Recoverable")
    platform = Kubernetes(shop, repository, tmp_path_factory.mktemp("health"))
    primary = next(member for member in platform.members if member.name == shop.status()["serving"])
    # The volumes are directories on this machine's disk, of which Regent may rightly warn.
    disk = shutil.disk_usage(platform.programs)
    if disk.free < disk.total / 4:
        platform.known.update(("short of space", member.name) for member in platform.members)
    with watched(platform, primary, platform.objects, platform.read_service_sessions) as table:
        for row in ROWS:
            if row.not_on_kubernetes:
                step(f"{row.name} runs only on hosts: {row.not_on_kubernetes}")
        yield table


@pytest.mark.parametrize("row", [row for row in ROWS if not row.not_on_kubernetes], ids=lambda row: row.name)
def test_every_surface_agrees(table, row):
    table.run(row)
