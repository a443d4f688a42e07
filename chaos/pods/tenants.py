"""What a platform team puts around a Database: restricted namespaces, enforced NetworkPolicies and certificates."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from commands import CHAOS, run
from kubernetes import PROD, Namespace


def restricted(namespace: Namespace) -> None:
    namespace.create().kubectl("label", "namespace", namespace.name, "pod-security.kubernetes.io/enforce=restricted")
    limits = {"default": {"cpu": "500m", "memory": "256Mi"}, "defaultRequest": {"cpu": "10m"}, "max": {"cpu": "2"}}
    namespace.apply("v1", "LimitRange", "limits", spec={"limits": [{"type": "Container", **limits}]})


@contextmanager
def enforcing_policies(kube_router: Path) -> Iterator[None]:
    options = ["--run-router=false", "--run-service-proxy=false", "--enable-cni=false", "--health-port=0"]
    with ExitStack() as stack:
        for node in ("n1", "n2", "n3"):
            on_node = [str(CHAOS / "kube/node.sh"), "exec", node]
            # kube-router's own cleanup crashes on a kernel without IPVS.
            stack.callback(run, *on_node, "sh", "-c", "iptables-save | grep -vE 'KUBE-(ROUTER|POD-FW|NWPLCY)' | iptables-restore")
            command = [*on_node, str(kube_router), f"--kubeconfig={os.environ['KUBECONFIG']}"]
            arguments = [*command, *options, f"--hostname-override={node}"]
            process = stack.enter_context(subprocess.Popen(arguments, stderr=subprocess.DEVNULL, start_new_session=True))
            stack.callback(os.killpg, process.pid, signal.SIGKILL)
        yield


class Issuer:
    """Writes the Secret shop-tls as cert-manager's CA issuer does, with a new key each time."""

    def __init__(self, home: Path) -> None:
        self.ca, self.leaf = home / "ca.crt", home / "tls.crt"
        self._sign(self.ca)

    def _sign(self, file: Path, *options: str | Path) -> None:
        files = ["-out", str(file), "-keyout", str(file.with_suffix(".key"))]
        run("openssl", "req", "-x509", "-noenc", "-days", "90", "-subj", f"/CN={file.stem}", *files, *options)

    def issue(self) -> str:
        names = ",".join(f"DNS:{name}.prod.svc" for name in ("shop-primary", "shop-replicas", "shop-proxy", "*.shop-peers"))
        extensions = ["-addext", f"subjectAltName={names}", "-addext", "basicConstraints=CA:FALSE"]
        self._sign(self.leaf, "-CA", self.ca, "-CAkey", self.ca.with_suffix(".key"), *extensions)
        key = run("openssl", "rsa", "-traditional", "-in", self.leaf.with_suffix(".key"), quiet=True)
        data = {"tls.crt": self.leaf.read_text(), "tls.key": key, "ca.crt": self.ca.read_text()}
        PROD.apply("v1", "Secret", "shop-tls", type="kubernetes.io/tls", stringData=data)
        return data["tls.crt"]
