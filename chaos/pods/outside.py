"""HTTPS servers on this machine that pods can reach: a notification receiver, and Keycloak."""

import json
import os
import socket
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from commands import CHAOS, run, wait_for_success
from kubernetes import STATE
from receiver import Receiver

HOST = os.environ["REGENT_S3_HOST"]
CA = STATE / "pki/ca.crt"
USER, PASSWORD, CLIENT_SECRET = "ada@example.com", "correct horse", "s3cret+&=:"
TOKEN_SECONDS = 20


def certificate() -> tuple[Path, Path]:
    """A certificate for HOST from the cluster's CA, and its key."""
    crt, key = STATE / "outside.crt", STATE / "outside.key"
    request = ["-newkey", "rsa:2048", "-nodes", "-subj", "/CN=outside", "-out", str(crt), "-keyout", str(key)]
    extensions = ["-addext", f"subjectAltName=IP:{HOST}", "-addext", "basicConstraints=CA:FALSE"]
    run("openssl", "req", *request, *extensions, "-CA", CA, "-CAkey", CA.with_suffix(".key"))
    return crt, key


class HttpsReceiver(Receiver):
    def server_bind(self) -> None:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(*certificate())
        # A pod that dies in its handshake must not block `accept`.
        self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        self.socket.bind((HOST, 0))

    def secret(self) -> dict[str, str]:
        return {"url": f"https://{HOST}:{self.socket.getsockname()[1]}/webhook", "key": self.key, "ca.crt": CA.read_text()}


def _realm(redirect_url: str) -> dict[str, object]:
    groups = {"name": "groups", "protocol": "openid-connect", "protocolMapper": "oidc-group-membership-mapper"}
    claim = {"claim.name": "groups", "id.token.claim": "true", "full.path": "false"}
    client = {"clientId": "regent", "secret": CLIENT_SECRET, "redirectUris": [redirect_url]}
    user = {"username": USER, "email": USER, "emailVerified": True, "firstName": "Ada", "lastName": "King", "enabled": True}
    return {
        "realm": "company",
        "enabled": True,
        "accessTokenLifespan": TOKEN_SECONDS,
        # Each refresh token works once, which is the stricter case.
        "revokeRefreshToken": True,
        "groups": [{"name": "dba"}],
        "clients": [
            client | {"attributes": {"pkce.code.challenge.method": "S256"}, "protocolMappers": [groups | {"config": claim}]}
        ],
        "users": [user | {"groups": ["dba"], "credentials": [{"type": "password", "value": PASSWORD}]}],
    }


@contextmanager
def keycloak(redirect_url: str) -> Iterator[str]:
    """Yields the issuer. Its client is `regent`, and USER is in the group `dba`."""
    home = Path(run(CHAOS / "pods/keycloak.sh", quiet=True).strip())
    (home / "data/import").mkdir(parents=True, exist_ok=True)
    (home / "data/import/company-realm.json").write_text(json.dumps(_realm(redirect_url)))
    with socket.create_server((HOST, 0)) as free:
        port = free.getsockname()[1]
    crt, key = certificate()
    command = [str(home / "bin/kc.sh"), "start", "--optimized", "--import-realm", "--cache=local", "--log-level=warn"]
    command += [f"--hostname={HOST}", f"--http-host={HOST}", f"--https-port={port}"]
    command += [f"--https-certificate-file={crt}", f"--https-certificate-key-file={key}"]
    issuer = f"https://{HOST}:{port}/realms/company"
    with subprocess.Popen(command, env=os.environ | {"JAVA_OPTS_APPEND": "-XX:TieredStopAtLevel=1"}) as process:
        try:
            wait_for_success("Keycloak", lambda: run("curl", "-fsS", "--noproxy", "*", "-m", "20", "--cacert", CA, issuer), 400)
            yield issuer
        finally:
            process.terminate()
