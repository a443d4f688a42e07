"""A receiver for notifications."""

import base64
import os
import threading
import time
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from commands import wait_for
from standardwebhooks.webhooks import Webhook


@dataclass
class Delivery:
    path: str
    headers: dict[str, str]
    body: bytes
    at: float


class Receiver(ThreadingHTTPServer):
    """Accepts `/webhook` and `/slack` while `is_up`."""

    def __init__(self, address: tuple[str, int] = ("127.0.0.1", 0)) -> None:
        super().__init__(address, Handler)
        self.key = base64.b64encode(os.urandom(32)).decode()
        self.is_up = True
        self.accepted: list[Delivery] = []
        self.refused: list[Delivery] = []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def events(self) -> list[dict[str, Any]]:
        """The signed messages, verified by the reference library of Standard Webhooks."""
        signed = (each for each in self.accepted if each.path == "/webhook")
        return [Webhook(self.key).verify(each.body, each.headers) | {"received": each.at} for each in signed]

    def wait_for(self, kind: str, **data: object) -> dict[str, Any]:
        def matching() -> list[dict[str, Any]]:
            return [event for event in self.events() if event["type"] == kind and data.items() <= event["data"].items()]

        return wait_for(f"the notification {kind} {data}", matching, 90, pause=0.1)[-1]


class Handler(BaseHTTPRequestHandler):
    server: Receiver

    def do_POST(self) -> None:
        body, is_up = self.rfile.read(int(self.headers["content-length"])), self.server.is_up
        (self.server.accepted if is_up else self.server.refused).append(
            Delivery(self.path, dict(self.headers), body, time.time())
        )
        self.send_response(200 if is_up else 503)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass
