"""Repositories for millions of objects: a simulated S3 bucket with a fixed latency, and a directory."""

import bisect
import re
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, unquote, urlsplit

PAGE = 1000
MAX_LINKS = 60_000


class Directory:
    def __init__(self, root: Path) -> None:
        self.root, self.settings = root, {"store": f"file://{root}"}
        self.requests: list[str] = []

    def add(self, objects: dict[str, bytes]) -> None:
        """Equal neighbours are hard links, which saves gigabytes."""
        original, previous = self.root, None
        for count, (name, content) in enumerate(objects.items()):
            if content is previous and count % MAX_LINKS:
                (self.root / name).hardlink_to(original)
            else:
                original, previous = self.root / name, content
                original.parent.mkdir(parents=True, exist_ok=True)
                original.write_bytes(content)


class Bucket(ThreadingHTTPServer):
    request_queue_size = 1024

    def __init__(self, home: Path, latency_s: float) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.latency_s, self.lock = latency_s, threading.Lock()
        self.objects: dict[str, bytes] = {}
        self.names: list[str] = []
        self.requests: list[str] = []
        options = home / "options"
        options.touch(0o600)
        options.write_text(
            f"aws_endpoint = http://127.0.0.1:{self.server_port}\n"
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

    def page(self, query: dict[str, str]) -> str:
        prefix, text = query.get("prefix", ""), ""
        after = query.get("continuation-token") or query.get("start-after") or prefix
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

    def do_GET(self) -> None:
        if query := dict(parse_qsl(urlsplit(self.path).query)):
            self.reply(200, f"<ListBucketResult>{self.server.page(query)}</ListBucketResult>".encode())
        elif (content := self.server.objects.get(self.key())) is None:
            self.reply(404, b"<Error><Code>NoSuchKey</Code></Error>")
        elif wanted := self.headers["Range"]:
            first, last = map(int, re.findall(r"\d+", wanted))
            part = content[first : last + 1]
            self.reply(206, part, ("Content-Range", f"bytes {first}-{first + len(part) - 1}/{len(content)}"))
        else:
            self.reply(200, content)

    def do_PUT(self) -> None:
        self.server.add({self.key(): self.body()})
        self.reply(200, b"")

    def do_POST(self) -> None:
        deleted = "".join(map(self.server.delete, re.findall("<Key>(.*?)</Key>", self.body().decode())))
        self.reply(200, f"<DeleteResult>{deleted}</DeleteResult>".encode())

    def key(self) -> str:
        return unquote(self.path).removeprefix("/bucket/")

    def body(self) -> bytes:
        return self.rfile.read(int(self.headers["Content-Length"] or 0))

    def reply(self, status: int, body: bytes, *headers: tuple[str, str]) -> None:
        self.server.requests.append(self.path)
        time.sleep(self.server.latency_s)
        self.send_response_only(status)
        for header in (("Content-Length", str(len(body))), ("ETag", '"1"'), ("Last-Modified", self.date_time_string()), *headers):
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(body)
