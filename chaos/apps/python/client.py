"""SQLAlchemy with psycopg or PyMySQL. See ../README.md for the input and output."""

import itertools
import os
import random
import sys
import threading
import time
from collections.abc import Iterator

from sqlalchemy import URL, Engine, create_engine, text
from sqlalchemy.exc import SQLAlchemyError

TLS = {"postgresql+psycopg": {"sslmode": "require"}, "mysql+pymysql": {"ssl_check_hostname": "false"}}
TIMEOUTS = {
    "postgresql+psycopg": "connect_timeout=2&tcp_user_timeout=3000&keepalives_idle=1&keepalives_interval=1",
    "mysql+pymysql": "connect_timeout=2&read_timeout=3&write_timeout=3",
}


def create_pool(driver: str, options: dict[str, str], *, timeouts: bool) -> Engine:
    """Create an engine with the default pool."""
    url = URL.create(
        driver,
        host=os.environ["DB_HOST"],
        port=int(os.environ["DB_PORT"]),
        username=os.environ["DB_USER"],
        password=os.environ["DB_PASSWORD"],
        database=os.environ["DB_NAME"],
        query=options,
    )
    return create_engine(url.update_query_string(TIMEOUTS[driver]) if timeouts else url)


def request(pool: Engine, row_id: int) -> str:
    """Run one transaction and return its outcome."""
    try:
        with pool.begin() as connection:
            connection.execute(text("INSERT INTO regent_apps (id) VALUES (:id)"), {"id": row_id})
            time.sleep(0.02)
    except SQLAlchemyError as error:
        return f"failed {str(error).splitlines()[0]}"
    return "committed"


def report(worker: int, row_id: int, event: str) -> None:
    """Print one line. A single write keeps the lines of different threads apart."""
    os.write(sys.stdout.fileno(), f"{worker} {row_id} {time.time_ns() // 1_000_000} {event}\n".encode())


def work(pool: Engine, worker: int, ids: Iterator[int]) -> None:
    """Send requests until the process is killed."""
    for row_id in ids:
        if os.environ.get("PRINT_STARTS") == "true":
            report(worker, row_id, "started")
        report(worker, row_id, request(pool, row_id))
        time.sleep(random.uniform(0.1, 0.3))


def main() -> None:
    """Start the workers."""
    driver = "postgresql+psycopg" if os.environ["DB_ENGINE"] == "postgres" else "mysql+pymysql"
    options = TLS[driver] if os.environ.get("DB_TLS") == "true" else {}
    pool = create_pool(driver, options, timeouts=os.environ["DB_TIMEOUTS"] == "true")
    ids = itertools.count(int(os.environ["FIRST_ID"]))
    threads = [threading.Thread(target=work, args=(pool, worker, ids)) for worker in range(int(os.environ["WORKERS"]))]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


if __name__ == "__main__":
    main()
