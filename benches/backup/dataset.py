"""The benchmark's table: rows of 1 kB that compress about 3 to 1."""

import random

from client import Client
from machine import ENGINE, POSTGRES, WORK

# One batch is far larger than the window of zstd, so its repetition does not compress.
BATCH_ROWS = 9000
BATCH_MB = 10
ROWS_PER_PAGE = 7 if POSTGRES else 15
CHECKPOINT = {
    "postgres": "CHECKPOINT",
    "mysql": "FLUSH LOCAL TABLES items FOR EXPORT",
    "mariadb": "SET GLOBAL innodb_log_checkpoint_now = ON",
}


def load(db: Client, size_mb: int) -> int:
    """Returns the number of rows."""
    generator, batches = random.Random(1), max(size_mb // BATCH_MB, 1)
    words = [generator.randbytes(4).hex() for _ in range(2000)]
    bodies = [" ".join(generator.choices(words, k=106)) for _ in range(BATCH_ROWS)]
    if POSTGRES:
        (WORK / "batch").write_text("\n".join(bodies))
        # Frozen rows get no hint bits later, and the free space keeps an update in its page.
        create = "CREATE TABLE items (id serial PRIMARY KEY, n int DEFAULT 0, body text) WITH (fillfactor = 90);"
        copy = f"COPY items (body) FROM '{WORK}/batch' (FREEZE);"
        db.sql(f"BEGIN; {create} {copy * batches} COMMIT; VACUUM ANALYZE; CHECKPOINT")
    else:
        values = ",".join(f"({number}, 0, '{body}')" for number, body in enumerate(bodies, 1))
        db.sql("CREATE TABLE items (id int PRIMARY KEY, n int, body varchar(1000)); CREATE TABLE batch LIKE items")
        inserts = (f"INSERT INTO items SELECT id + {batch * BATCH_ROWS}, n, body FROM batch;" for batch in range(batches))
        db.sql(f"SET sql_log_bin = 0; INSERT INTO batch VALUES {values}; {''.join(inserts)}")
    return batches * BATCH_ROWS


def change_one_percent_of_pages(db: Client, rows: int) -> None:
    # A fixed step would hit the same rows of each batch, and those pages would compress to nothing.
    ids = random.Random(1).sample(range(1, rows, ROWS_PER_PAGE), rows // ROWS_PER_PAGE // 100)
    db.sql(f"UPDATE items SET n = n + 1 WHERE id IN ({','.join(map(str, ids))})")


def flush(db: Client) -> None:
    """Otherwise the first tool would pay for the checkpoint."""
    db.sql(CHECKPOINT[ENGINE])


def checksum(db: Client) -> str:
    return db.sql(f"SELECT count(*), sum(n * id), sum({'hashtext' if POSTGRES else 'crc32'}(body)) FROM items")
