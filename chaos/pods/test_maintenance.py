"""Stock clients see no error through a resize and a node drain, by the proxy's Service and by the manual's sidecar."""

import time
from contextlib import ExitStack, contextmanager

from commands import run, step, wait_for, wait_for_answer
from database import Database, is_true
from kubernetes import ENGINE, POSTGRES, PROD, install_regent, server_image
from page import Page
from statefulset import SERVER_PORT
from stock_clients import StockClients

MEMBERS, PROXIES = ("--selector=regent.dev/cluster=shop", "--selector=regent.dev/proxy=shop")
SIDECAR = ("127.0.0.1", 6000)
VERIFY_HOST = {
    "postgres": ["--dbname=dbname=app sslmode=verify-full sslrootcert=/tmp/ca.crt"],
    "mysql": ["--ssl-ca=/tmp/ca.crt", "--ssl-mode=VERIFY_IDENTITY"],
    "mariadb": ["--ssl-ca=/tmp/ca.crt", "--ssl-verify-server-cert"],
}


def nodes_by_uid(selector):
    return {pod["metadata"]["uid"]: pod["spec"].get("nodeName") for pod in PROD.get("pods", selector)["items"]}


def primary():
    return PROD.field("endpointslice/shop-primary-v4", ".endpoints[*].targetRef.name")


def wait_until_settled(shop, members):
    def is_settled():
        database = PROD.get(shop.resource)
        status = database.get("status", {})
        is_current = status.get("observedGeneration") == database["metadata"]["generation"]
        return is_current and is_true(status, "Settled") and status["copies"] == f"{members}/{members}"

    wait_for(f"a settled Database of {members}", is_settled, 600, pause=3)


@contextmanager
def cordoned(node):
    PROD.kubectl("cordon", node)
    try:
        yield
    finally:
        PROD.kubectl("uncordon", node)


@contextmanager
def members_untouched():
    before = (PROD.field("statefulset/shop", ".metadata.generation"), nodes_by_uid(MEMBERS))
    yield
    assert (PROD.field("statefulset/shop", ".metadata.generation"), nodes_by_uid(MEMBERS)) == before


@contextmanager
def primary_changes(what, shop, clients):
    before = primary()
    assert before
    yield
    wait_until_settled(shop, 3)
    clients.wait_for_commits()
    assert primary() not in ("", before)
    step(f"{what}: the primary moved from {before} to {primary()}")


def enable_proxies(shop, page):
    # The Secret of an older release has no such key.
    assert PROD.secret("shop-regent")["proxy-token"]
    PROD.patch("secret/shop-regent", data={"proxy-token": None})
    PROD.kubectl("label", "namespace", PROD.name, "pod-security.kubernetes.io/enforce=restricted")
    with members_untouched():
        page.paste("Behind a Service")
    PROD.kubectl("label", "namespace", PROD.name, "pod-security.kubernetes.io/enforce-")
    assert len({*nodes_by_uid(MEMBERS).values(), *nodes_by_uid(PROXIES).values()}) == 3
    secret = PROD.secret("shop-app")
    assert secret["proxy-host"] == shop.status()["proxy"]["host"] == "shop-proxy.prod.svc"
    assert secret["proxy-uri"] == secret["uri"].replace("shop-primary", "shop-proxy") != secret["uri"]
    step("two proxies are ready on the nodes without a member")


def disable_proxies(page):
    with members_untouched():
        page.paste("Rollback")
        wait_for_answer("", lambda: PROD.kubectl("get", "deployment,service,pdb,networkpolicy,pod", PROXIES, "--output=name"))
    assert "proxy-host" not in PROD.secret("shop-app") and not PROD.field("database/shop", ".status.proxy")


def start_application(page):
    """Returns the PID of its process, which a unique argument identifies."""
    seconds = f"86400.{time.time_ns()}"
    idle = f"'{server_image()}', command: [sleep, '{seconds}']"
    page.paste("As a sidecar", values={"REGISTRY/orders": idle, "REGISTRY/regent:0.16.0": "regent:dev"})
    return int(run("pgrep", "--full", f"sleep {seconds}$"))


def verify_certificate(shop):
    """Returns the database CA, after a client has verified the Service's name with it."""
    ca = wait_for("the database CA", lambda: PROD.get("configmap/shop-regent")["data"].get("database-ca.crt"))
    in_pod = ["exec", "-i", "deployment/orders", "-c", "orders", "--"]
    PROD.kubectl(*in_pod, "tee", "/tmp/ca.crt", stdin=ca)
    *client, _database = shop.login("app").client(SERVER_PORT, "shop-proxy.prod.svc")
    assert PROD.kubectl(*in_pod, *client, *VERIFY_HOST[ENGINE], stdin="SELECT 1") == "1"
    return ca


def assert_reads_reach_a_replica(shop):
    with members_untouched():
        shop.change(proxyReads={})
        client = ["exec", "-i", "deployment/orders", "-c", "orders", "--", *shop.login("app").client(6002, "shop-proxy.prod.svc")]
        wait_until_settled(shop, 3)
        query = "SELECT pg_is_in_recovery()::int" if POSTGRES else "SELECT @@read_only"
        wait_for_answer("1", lambda: PROD.kubectl(*client, stdin=query))


@contextmanager
def under_load(shop, pid, home):
    """Checks the clients however the block ends, so that a timeout cannot hide an error or a loss."""
    (home / "cacert.pem").write_text(verify_certificate(shop))
    service = (PROD.field("service/shop-proxy", ".spec.clusterIP"), SERVER_PORT)
    with ExitStack() as stack:
        clients = StockClients(stack, shop, pid, home)
        clients.create_tables(SIDECAR)
        # Only there: its MySQL driver may verify the host, and the certificate does not name the Service's IP address.
        clients.start_sysbench("sidecar", SIDECAR)
        for route, address in {"Service": service, "sidecar": SIDECAR}.items():
            clients.start_pools(route, address)
            if POSTGRES:
                clients.start_pgbench(route, address)
        stack.callback(clients.check)
        clients.wait_for_commits()
        yield clients


def test_resize_and_node_drain(tmp_path):
    install_regent(databases={"enabled": True})
    PROD.create()
    # With one member at first, the proxies take the other two nodes. The node of shop-0 can then be drained without them.
    page, shop = Page("kubernetes/proxy"), Database().create(members=1)
    wait_until_settled(shop, 1)
    enable_proxies(shop, page)
    proxies, node = nodes_by_uid(PROXIES), PROD.field("pod/shop-0", ".spec.nodeName")
    with cordoned(node):
        pid = start_application(page)
    shop.change(members=3)
    wait_until_settled(shop, 3)
    assert len(set(nodes_by_uid(MEMBERS).values())) == 3

    with under_load(shop, pid, tmp_path) as clients:
        members = nodes_by_uid(MEMBERS)
        with primary_changes("resize", shop, clients):
            shop.change(cpu="250m", memory="1280Mi")
        assert not members.keys() & nodes_by_uid(MEMBERS).keys()
        with primary_changes("switchover", shop, clients):
            shop.annotate("switchover=shop-0")
            wait_for_answer("shop-0", primary)
        with primary_changes("node drain", shop, clients), cordoned(node):
            PROD.kubectl("drain", node, "--ignore-daemonsets", "--delete-emptydir-data", "--timeout=300s")
            clients.wait_for_commits()
            shop.wait_for_status(copies="2/3")

    assert nodes_by_uid(PROXIES) == proxies
    assert_reads_reach_a_replica(shop)
    disable_proxies(page)
    page.assert_all_executed()
