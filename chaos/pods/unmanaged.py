"""A StatefulSet as users have it before they install Regent."""

from collections.abc import Sequence

from commands import wait_for_success
from kubernetes import ENGINE, POSTGRES, server_image
from statefulset import CREATE_ORDERS, SERVER_PORT, Login, StatefulSet

MOUNT = "/var/lib/postgresql/data" if POSTGRES else "/var/lib/mysql"
DATA = f"{MOUNT}/pgdata" if POSTGRES else MOUNT
INJECT = {"regent.dev/inject": "enabled"}
OPTIONS = ("-c", "work_mem=5MB") if POSTGRES else ("--max-connections=77",)
_SERVER = {"postgres": "postgres", "mysql": "mysqld", "mariadb": "mariadbd"}[ENGINE]
_FILES = {"my.cnf": "[mysqld]\nwait_timeout = 7777\n", "postgresql.conf": "listen_addresses = '*'\nlock_timeout = 7777\n"}
# The test images lack the entrypoint with which the official ones do this.
_INITIALIZE = {
    "postgres": f"""initdb -U postgres --auth-local=trust --auth-host=scram-sha-256 -D {DATA}
        echo 'host all all all scram-sha-256' >>{DATA}/pg_hba.conf
        echo "listen_addresses = '*'" >>{DATA}/postgresql.conf""",
    "mysql": f"mysqld --initialize-insecure --datadir={DATA}",
    "mariadb": f"mariadb-install-db --datadir={DATA} --auth-root-authentication-method=normal --skip-test-db",
}[ENGINE]


def _pod(options: Sequence[str], servers: int) -> dict[str, object]:
    script = f"""name=$(cat /etc/hostname); [ "${{name##*-}}" -lt {servers} ] || exit 0
        for path in {MOUNT}/regent {MOUNT}/before-regent {DATA}/mysql {DATA}/PG_VERSION; do [ ! -e $path ] || exit 0; done
        {_INITIALIZE}"""
    mounts = [{"name": "data", "mountPath": MOUNT}, {"name": "settings", "mountPath": "/etc/settings"}]
    common = {"image": server_image(), "volumeMounts": mounts}
    return {
        "securityContext": {"runAsUser": 999, "runAsGroup": 999, "fsGroup": 999, "fsGroupChangePolicy": "OnRootMismatch"},
        "initContainers": [{"name": "first", "command": ["sh", "-ec", script], **common}],
        "containers": [{"name": "db", "args": [_SERVER, *options], "env": [{"name": "PGDATA", "value": DATA}], **common}],
        "volumes": [{"name": "settings", "configMap": {"name": "settings"}}],
    }


class Unmanaged(StatefulSet):
    container = "db"

    def login(self) -> Login:
        return Login("app", "app-secret", "shop")

    def create(self, options: Sequence[str] = OPTIONS, servers: int = 0, inject: dict[str, str] | None = None) -> "Unmanaged":
        """The first `servers` pods initialize a database themselves. `inject` enables Regent, with these annotations."""
        labels = {"app": self.name}
        service = {"clusterIP": "None", "publishNotReadyAddresses": True, "selector": labels, "ports": [{"port": SERVER_PORT}]}
        metadata = {
            "labels": labels | (INJECT if inject else {}),
            "annotations": inject or {},
        }
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        spec = {
            "serviceName": self.name,
            "selector": {"matchLabels": labels},
            "template": {"metadata": metadata, "spec": _pod(options, servers)},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
        }
        self.namespace.apply("v1", "Service", self.name, spec=service)
        self.namespace.apply("v1", "ConfigMap", "settings", data=_FILES)
        self.namespace.apply("apps/v1", "StatefulSet", self.name, spec=spec)
        return self

    def change_template(self, **metadata: object) -> None:
        self.namespace.patch(f"statefulset/{self.name}", spec={"template": {"metadata": metadata}})

    def superuser(self, text: str, pod: str = "") -> str:
        client = ["psql", "-Upostgres", "-qtA", "--set=ON_ERROR_STOP=1"] if POSTGRES else [ENGINE, "-uroot", "-Ns"]
        return self.namespace.kubectl("exec", "-i", pod or self.pod(), "-c", "db", "--", *client, stdin=text)

    def prepare_server(self, pod: str = "") -> None:
        wait_for_success("the server", lambda: self.superuser("SELECT 1", pod), 120)
        if ENGINE == "mysql" and self.superuser("SELECT @@GLOBAL.gtid_mode", pod) != "ON":
            for mode in ("OFF_PERMISSIVE", "ON_PERMISSIVE", "ON"):
                self.superuser(f"SET PERSIST enforce_gtid_consistency = ON; SET PERSIST gtid_mode = {mode}", pod)

    def load_three_orders(self) -> None:
        self.prepare_server()
        self.superuser(
            "CREATE ROLE app LOGIN PASSWORD 'app-secret'; CREATE DATABASE shop OWNER app"
            if POSTGRES
            else "CREATE DATABASE shop; CREATE USER app@'%' IDENTIFIED BY 'app-secret'; GRANT ALL ON shop.* TO app@'%'"
        )
        self.sql(f"{CREATE_ORDERS}; INSERT INTO orders VALUES (1), (2), (3)", port=SERVER_PORT)
