"""Azurite and fake-gcs-server on loopback. Every endpoint and key is explicit, so no client looks for a cloud's own."""

import base64
import hmac
import json
import subprocess
from email.utils import formatdate
from pathlib import Path
from typing import Self
from urllib.parse import quote, unquote
from xml.etree import ElementTree

from commands import CHAOS, Failed, run, wait_for
from machine import directory, free_port
from relay import Relay, Reply, Request


class Emulator:
    url: str

    def __init__(self) -> None:
        self.home, self.port = directory(), free_port()
        self.options_file = self.home / "options"

    def _start(self, cloud: str, args: list[str | Path], env: list[str], options: dict[str, str]) -> None:
        self.options_file.touch(0o600)
        self.options_file.write_text("".join(f"{name} = {value}\n" for name, value in options.items()))
        program = run(CHAOS / "emulators/install.sh", cloud, quiet=True).strip()
        with (self.home / "log").open("w") as log:
            self.process = subprocess.Popen(["env", *env, program, *args], cwd=self.home, stdout=log, stderr=log)

    def _send(self, request: Request) -> Reply:
        try:
            reply = request.send(self.port)
        except ConnectionError as error:
            raise Failed(f"{error}: {(self.home / 'log').read_text()}") from error
        assert reply.status < 300, reply
        return reply

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.wait(30)


class Azure(Emulator):
    url, ACCOUNT, KEY = "az://backups/regent", "regenttest", b"only-for-tests"

    def __init__(self) -> None:
        super().__init__()
        key, endpoint = base64.b64encode(self.KEY).decode(), f"http://127.0.0.1:{self.port}/{self.ACCOUNT}"
        self._start(
            "azure",
            ["--blobHost", "127.0.0.1", "--blobPort", str(self.port), "--disableTelemetry", "--silent"],
            [f"AZURITE_ACCOUNTS={self.ACCOUNT}:{key}"],
            {"azure_storage_account_name": self.ACCOUNT, "azure_storage_account_key": key, "azure_storage_endpoint": endpoint},
        )
        wait_for("Azurite", lambda: self._signed("PUT", "", {"restype": "container"}))

    def _signed(self, method: str, blob: str, query: dict[str, str], more: dict[str, str] | None = None) -> Reply:
        path = f"/{self.ACCOUNT}/backups{blob}"
        headers = (more or {}) | {"x-ms-date": formatdate(usegmt=True), "x-ms-version": "2021-08-06"}
        lines = [method, *[""] * 11, *map(":".join, sorted(headers.items())), f"/{self.ACCOUNT}{path}"]
        text = "\n".join([*lines, *map(":".join, sorted(query.items()))])
        signature = base64.b64encode(hmac.digest(self.KEY, text.encode(), "sha256")).decode()
        headers["authorization"] = f"SharedKey {self.ACCOUNT}:{signature}"
        return self._send(Request(method, f"{path}?{'&'.join(map('='.join, query.items()))}", headers))

    def names(self) -> list[str]:
        listing = ElementTree.fromstring(self._signed("GET", "", {"restype": "container", "comp": "list"}).body)
        return [str(name.text) for name in listing.iter("Name")]

    def make_unreadable(self, name: str) -> str:
        """Returns what Regent should say of the object."""
        self._signed("PUT", f"/{name}", {"comp": "tier"}, {"x-ms-access-tier": "Archive"})
        return "offline storage class Archive"


class Google(Emulator):
    url = "gs://backups/regent"

    def __init__(self) -> None:
        super().__init__()
        address = Relay(self._answer).address
        account = {"private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": True}
        self._start(
            "google",
            ["-scheme=http", "-host=127.0.0.1", f"-port={self.port}", f"-public-host={address}", "-backend=memory"],
            [],
            {"google_service_account_key": json.dumps(account), "google_base_url": f"http://{address}"},
        )
        wait_for("fake-gcs-server", lambda: self._send(Request("POST", "/storage/v1/b", body=b'{"name": "backups"}')))

    def _answer(self, request: Request) -> Reply:
        """fake-gcs-server lacks the upload of the XML API, so the relay sends that one request to its JSON API."""
        if request.method != "PUT":
            return request.send(self.port)
        about = json.dumps({"name": unquote(request.path).removeprefix("/backups/")})
        boundary, path = "regent-test-boundary", "/upload/storage/v1/b/backups/o?uploadType=multipart"
        if generation := request.headers.get("x-goog-if-generation-match"):
            path += f"&ifGenerationMatch={generation}"
        body = f"--{boundary}\r\n\r\n{about}\r\n--{boundary}\r\n\r\n".encode() + request.body + f"\r\n--{boundary}--".encode()
        reply = Request("POST", path, {"content-type": f"multipart/related; boundary={boundary}"}, body).send(self.port)
        return Reply(200, b"", {"etag": json.loads(reply.body)["etag"]}) if reply.status == 200 else reply

    def names(self) -> list[str]:
        return [item["name"] for item in json.loads(self._send(Request("GET", "/storage/v1/b/backups/o")).body).get("items", [])]

    def make_unreadable(self, name: str) -> str:
        self._send(Request("DELETE", f"/storage/v1/b/backups/o/{quote(name, safe='')}"))
        return "it is missing"
