"""A folder on the S3 server of chaos/archive-s3.sh."""

import json
import os
import uuid
from datetime import datetime, timedelta
from fnmatch import fnmatch
from pathlib import Path
from xml.etree import ElementTree

from commands import run, wait_for_success


class Repository:
    def __init__(self) -> None:
        self.folder = uuid.uuid4().hex
        self.url = f"s3://backups/{self.folder}"
        self.options_file = Path(os.environ["REGENT_LIVE_STORE_OPTIONS"])
        wait_for_success("the S3 server", self.names, 60)

    def _request(self, path: str, *args: str, body: bytes = b"") -> bytes:
        options = dict(line.split(" = ") for line in self.options_file.read_text().splitlines())
        command = ["curl", "-fsSm60", "--noproxy", "*", "--aws-sigv4", f"aws:amz:{options['aws_region']}:s3"]
        command += ["--user", f"{options['aws_access_key_id']}:{options['aws_secret_access_key']}"]
        command += ["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", *args, f"{options['aws_endpoint']}/backups{path}"]
        return run(*command, stdin=body.decode(errors="surrogateescape"), quiet=True).encode(errors="surrogateescape")

    def names(self, pattern: str = "*") -> set[str]:
        listing = ElementTree.fromstring(self._request(f"?list-type=2&prefix={self.folder}"))
        assert listing.findtext("{*}IsTruncated") == "false"
        names = (str(key.text).partition("/")[2] for key in listing.findall("{*}Contents/{*}Key"))
        return {name for name in names if fnmatch(name, pattern) and not name.endswith("/")}

    def backups(self) -> set[str]:
        """The objects with user data."""
        return self.names("*/base/*") | self.names("*/log/*")

    def get(self, name: str) -> bytes:
        return self._request(f"/{self.folder}/{name}")

    def put(self, name: str, body: bytes) -> None:
        upload = ["-X", "PUT", "-H", "content-type: application/octet-stream", "--data-binary", "@-"]
        self._request(f"/{self.folder}/{name}", *upload, body=body)

    def delete(self, name: str) -> None:
        self._request(f"/{self.folder}/{name}", "-X", "DELETE")

    def age(self, days: int) -> None:
        """Moves the recorded times of all backups into the past."""

        def earlier(text: bytes, field: str) -> bytes:
            record = json.loads(text)
            return json.dumps(record | {field: (datetime.fromisoformat(record[field]) - timedelta(days)).isoformat()}).encode()

        assert not self.names("*/index/*"), "indexes repeat the times"
        for name in self.names("*/summary/*"):
            self.delete(name)
        for name in self.names("*/manifest.json"):
            self.put(name, earlier(self.get(name), "at"))
        for name in self.names("*/log/*"):
            header, _, data = self.get(name).partition(b"\n")
            self.put(name, earlier(header, "complete") + b"\n" + data)
