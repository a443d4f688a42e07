"""A fake S3 bucket on loopback, with latency, faults and a request log.

`bucket.py DIR` writes the options file `DIR/options`, and serves until standard input ends. It confirms each input line, which is
`mode NAME` or `save DIR`. The modes are those of chaos/src/restore/bucket.rs. A test that imports the bucket can also set
`NoBulkDelete`, `NoDelete` and `Retryable`.
"""

import bisect
import itertools
import re
import sys
import threading
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, unquote, urlsplit

PAGE = 1000
SLOW_SECONDS = 1.2
# The replies after which AWS asks clients to repeat an upload.
RETRYABLE = (
    (409, "ConditionalRequestConflict"),
    (409, "OperationAborted"),
    (400, "RequestTimeout"),
    (500, "InternalError"),
    (503, "SlowDown"),
)


class Bucket(ThreadingHTTPServer):
    request_queue_size = 1024

    def __init__(self, home: Path, latency_s: float, address: str = "127.0.0.1") -> None:
        super().__init__((address, 0), Handler)
        self.latency_s, self.lock = latency_s, threading.RLock()
        self.mode, self.drops_reply = "Healthy", itertools.cycle((True, False))
        self.refusals, self.refused = itertools.cycle(RETRYABLE), set[str]()
        self.objects: dict[str, bytes] = {}
        self.names: list[str] = []
        self.requests: list[str] = []
        options = home / "options"
        options.touch(0o600)
        options.write_text(
            f"aws_endpoint = http://{address}:{self.server_port}\n"
            "aws_region = us-east-1\naws_access_key_id = bench\naws_secret_access_key = bench\n"
        )
        self.settings = {"store": "s3://bucket", "options_file": str(options)}
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def add(self, objects: dict[str, bytes]) -> None:
        with self.lock:
            for name in sorted(name for name in objects if name not in self.objects):
                bisect.insort(self.names, name)
            self.objects |= objects

    def delete(self, name: str) -> str:
        with self.lock:
            if self.objects.pop(name, None) is not None:
                del self.names[bisect.bisect_left(self.names, name)]
        return f"<Deleted><Key>{name}</Key></Deleted>"

    def save(self, root: Path) -> None:
        for name, content in self.objects.copy().items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_bytes(content)

    def page(self, query: dict[str, str]) -> str:
        prefix, text = query.get("prefix", ""), ""
        after = max(query.get("continuation-token", ""), query.get("start-after", ""), prefix)
        with self.lock:
            for _ in range(PAGE):
                place = bisect.bisect_right(self.names, after)
                if place == len(self.names) or not (after := self.names[place]).startswith(prefix):
                    return text
                if "delimiter" in query and (end := after.find("/", len(prefix)) + 1):
                    text += f"<CommonPrefixes><Prefix>{after[:end]}</Prefix></CommonPrefixes>"
                    after = after[:end] + "~"
                else:
                    text += f"<Contents><Key>{after}</Key><Size>{len(self.objects[after])}</Size>"
                    text += "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
        return f"{text}<NextContinuationToken>{after}</NextContinuationToken>"


class Handler(BaseHTTPRequestHandler):
    server: Bucket
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        with suppress(ConnectionError):
            super().handle()

    def serve(self) -> None:
        """A complete upload is stored even if its client dies during the delay."""
        length = int(self.headers["Content-Length"] or 0)
        if len(body := self.rfile.read(length)) < length:
            raise ConnectionResetError
        mode, key = self.server.mode, unquote(self.path).removeprefix("/bucket/")
        self.server.requests.append(self.path)
        time.sleep(SLOW_SECONDS if mode == "Slow" else self.server.latency_s)
        if mode == "Unavailable":
            self.refuse(503, "ServiceUnavailable")
        elif self.command == "PUT" and mode == "Full":
            self.refuse(507, "XMinioStorageFull")
        elif self.command == "PUT" and mode == "Retryable" and key not in self.server.refused:
            self.server.refused.add(key)
            self.refuse(*next(self.server.refusals))
        elif self.command == "PUT":
            self.put(key, body, mode)
        elif self.command in ("POST", "DELETE"):
            self.delete(re.findall("<Key>(.*?)</Key>", body.decode()) or [key], mode)
        else:
            self.get(key)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve

    def delete(self, keys: list[str], mode: str) -> None:
        if mode == "NoDelete":
            self.refuse(403, "AccessDenied")
        elif mode == "NoBulkDelete" and self.command == "POST":
            self.refuse(400, "NotImplemented")
        else:
            self.reply(200, f"<DeleteResult>{''.join(map(self.server.delete, keys))}</DeleteResult>".encode())

    def get(self, key: str) -> None:
        if query := dict(parse_qsl(urlsplit(self.path).query)):
            self.reply(200, f"<ListBucketResult>{self.server.page(query)}</ListBucketResult>".encode())
        elif (content := self.server.objects.get(key)) is None:
            self.refuse(404, "NoSuchKey")
        elif not (wanted := re.fullmatch(r"bytes=(\d+)-(\d*)", self.headers["Range"] or "")):
            self.reply(200, content)
        elif part := content[(first := int(wanted[1])) : int(wanted[2] or len(content)) + 1]:
            self.reply(206, part, ("Content-Range", f"bytes {first}-{first + len(part) - 1}/{len(content)}"))
        else:
            self.refuse(416, "InvalidRange")

    def put(self, key: str, body: bytes, mode: str) -> None:
        with self.server.lock:
            if not (conflicts := "If-None-Match" in self.headers and key in self.server.objects):
                self.server.add({key: body})
        if mode == "LostReplies" and next(self.server.drops_reply):
            self.close_connection = True
        elif conflicts:
            self.refuse(412, "PreconditionFailed")
        else:
            self.reply(200, b"")

    def refuse(self, status: int, code: str) -> None:
        self.reply(status, f"<Error><Code>{code}</Code></Error>".encode())

    def reply(self, status: int, body: bytes, *headers: tuple[str, str]) -> None:
        self.send_response_only(status)
        for header in (("Content-Length", str(len(body))), ("ETag", '"1"'), ("Last-Modified", self.date_time_string()), *headers):
            self.send_header(*header)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)


if __name__ == "__main__":
    bucket = Bucket(Path(sys.argv[1]), 0)
    for line in sys.stdin:
        match line.rstrip("\n").split(" ", 1):
            case ["mode", ("Healthy" | "Unavailable" | "Slow" | "LostReplies" | "Full") as name]:
                bucket.mode = name
            case ["save", directory]:
                bucket.save(Path(directory))
            case _:
                sys.exit(f"unknown command: {line}")
        print("ok", flush=True)
