"""Application patterns for `make maintenance-demo`. The argument names one. README.md describes the variables and the output."""

import asyncio
import itertools
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import asyncpg  # type: ignore[import-untyped]
import pymysql  # type: ignore[import-untyped]
from django.conf import settings  # type: ignore[import-untyped]
from django.db import connections, transaction  # type: ignore[import-untyped]

WORKERS, POSTGRES = int(os.environ["WORKERS"]), os.environ["DB_ENGINE"] == "postgres"
LOGIN = {name: os.environ[f"DB_{name}"] for name in ("HOST", "PORT", "USER", "PASSWORD", "NAME")}
rows = itertools.count(int(os.environ["FIRST_ID"]))


@contextmanager
def request(worker: int) -> Iterator[int]:
    def report(event: str) -> None:
        os.write(1, f"{worker} {row} {time.time_ns() // 1_000_000} {event}\n".encode())

    row = next(rows)
    report("started")
    try:
        yield row
        report("committed")
    except Exception as error:  # noqa: BLE001 - every error is a result
        report(f"failed {error!r}")


async def schema_per_tenant() -> None:
    """asyncpg caches a statement that is valid only under the transaction's search_path."""
    pool = await asyncpg.create_pool(
        "postgres://{USER}:{PASSWORD}@{HOST}:{PORT}/{NAME}".format(**LOGIN), min_size=2, max_size=WORKERS
    )

    async def work(worker: int) -> None:
        while True:
            with request(worker) as row:
                async with pool.acquire() as connection, connection.transaction():
                    await connection.execute(f"SET LOCAL search_path = t{row % 2}")
                    assert await connection.fetchval("SELECT tenant FROM items") == row % 2
                    await connection.execute("INSERT INTO public.regent_apps (id) VALUES ($1)", row)
            await asyncio.sleep(0.1)

    await asyncio.gather(*map(work, range(WORKERS)))


def audit() -> None:
    connections["audit"].cursor().execute("INSERT INTO regent_apps (id) VALUES (-1)")


def two_connections(inner: Callable[[], None]) -> None:
    """Django writes an audit row through a second alias while its transaction is open. The workers never rest."""
    pymysql.install_as_MySQLdb()
    database = LOGIN | {"ENGINE": "django.db.backends." + ("postgresql" if POSTGRES else "mysql")}
    settings.configure(DATABASES={"default": database, "audit": database | {"PORT": os.environ["DB_SECOND_PORT"]}})

    def work(worker: int) -> None:
        while True:
            with request(worker) as row, transaction.atomic():
                connections["default"].cursor().execute("INSERT INTO regent_apps (id) VALUES (%s)", [row])
                time.sleep(0.05)
                inner()

    for worker in range(WORKERS):
        threading.Thread(target=work, args=[worker]).start()


if __name__ == "__main__":
    if sys.argv[1] == "tenants":
        asyncio.run(schema_per_tenant())
    else:
        two_connections({"audit": audit, "audit-transaction": transaction.atomic("audit")(audit)}[sys.argv[1]])
