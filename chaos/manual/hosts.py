"""The example cluster of the manual."""

from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

from page import execute, init_pid, run

PREPARE_HOSTS = ("Create certificates and passwords", "Copy the files", "Write the configuration", "Set up the services")
CREATE_ORDERS = "DROP TABLE IF EXISTS orders; CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id"
ORDERS = list(range(1, 1001))
S3 = {
    "YOUR_ACCESS_KEY": "regent",
    "YOUR_SECRET_KEY": "only-for-tests",
    "https://s3.eu-central-1.amazonaws.com": "http://10.0.0.254:8333",
}


def psql(query: str, member: int = 1, port: int = 6001) -> str:
    return f'PGPASSWORD=$(cat /etc/regent/app) psql -h 10.0.0.{member} -p {port} -U app -Atqc "{query}"'


def sql(query: str, member: int = 1, port: int = 6001) -> str:
    return run("db2", psql(query, member, port))


def orders(member: int = 1, port: int = 6001, table: str = "orders") -> list[int]:
    result = execute("db2", psql(f"SELECT id FROM {table} ORDER BY id", member, port))
    assert result.returncode == 0, result.stdout
    return [int(line) for line in result.stdout.split()]


def succeeds(host: str, script: str) -> bool:
    return execute(host, script).returncode == 0


def copy(file: str, directory: str) -> None:
    """Like `scp HOST:FILE HOST:DIRECTORY`."""
    places = (place.split(":") for place in (file, directory))
    source, target = (Path(f"/proc/{init_pid(host)}/root{path}") for host, path in places)
    (target / source.name).write_bytes(source.read_bytes())


class Transfer(BaseHTTPRequestHandler):
    """Serves `/HOST:PATH`. A `PUT` writes onto the existing file, which keeps its owner and mode."""

    def file(self) -> Path:
        host, path = self.path.removeprefix("/").split(":")
        return Path(f"/proc/{init_pid(host)}/root{path}")

    def do_GET(self) -> None:
        contents = self.file().read_bytes()
        self.send_response(200)
        self.end_headers()
        self.wfile.write(contents)

    def do_PUT(self) -> None:
        self.file().write_bytes(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(204)
        self.end_headers()


SCP = """#!/bin/bash -e
for from in "${@:1:$#-1}"; do
  to=${!#}
  [[ $to != */ ]] || to+=${from##*/}
  if [[ $to == *:* ]]; then curl -fsS -T "$from" "SERVER/$to"; else curl -fsS "SERVER/$from" >"$to"; fi
done"""


@contextmanager
def scp(*hosts: str) -> Iterator[None]:
    """Gives these hosts a stand-in for `scp`, because the machines of fresh.sh have no SSH."""
    with HTTPServer(("10.0.0.254", 0), Transfer) as server:
        script = SCP.replace("SERVER", f"http://10.0.0.254:{server.server_port}")
        for host in hosts:
            run(host, f"install /dev/stdin /usr/bin/scp <<'EOF'\n{script}\nEOF")
        Thread(target=server.serve_forever).start()
        try:
            yield
        finally:
            server.shutdown()


def wait_for_members() -> None:
    run("db1", "for id in 1 2 3; do curl -fso /dev/null http://10.0.0.$id:8008/read-only-sync; done", poll=True)


def promote_m1() -> None:
    wait_for_members()
    run("db1", "curl -fso /dev/null http://10.0.0.1:8008/primary || regentctl switchover --to m1 --yes")
    wait_for_members()
