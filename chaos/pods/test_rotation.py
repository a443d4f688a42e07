"""Rotates Regent's passwords and CA without a failover. Most of the time goes into waiting for the kubelets."""

import json

from commands import error_of, step, wait_for, wait_for_success
from kubernetes import POSTGRES, PROD, install_regent
from statefulset import Login, install_chart


def rotate(shop, what):
    rotated = shop.ctl(what, "rotate", "--secret", "--yes", stdin=json.dumps(PROD.get("secret/shop-regent")))
    PROD.kubectl("replace", "--filename=-", stdin=rotated)
    return PROD.secret("shop-regent")


def logs_in(shop, secret):
    login = Login("regent", secret["admin"].splitlines()[0], "postgres" if POSTGRES else "mysql")
    return not error_of(lambda: shop.sql("SELECT 1", login, port=5432 if POSTGRES else 33062))


def wait_for_trusted_cas(shop, count):
    def trusted():
        return [len(member["believes"]) for member in shop.ctl_json("certs").values()]

    wait_for(f"{count} trusted CAs on each member", lambda: trusted() == [count] * 3, 300, pause=2)


def test_passwords_and_ca():
    install_regent()
    shop = install_chart()
    epoch, old = shop.ctl_json("list")["epoch"], PROD.secret("shop-regent")
    assert logs_in(shop, old)
    new = rotate(shop, "passwords")
    assert new["admin"].splitlines()[0] != old["admin"].splitlines()[0]
    wait_for("only the new password to work", lambda: logs_in(shop, new) and not logs_in(shop, old), 300, pause=2)
    step("the passwords are rotated")

    rotate(shop, "certs")
    wait_for_trusted_cas(shop, 2)
    # Refused until every member has the new files.
    ca = wait_for_success("the second step", lambda: rotate(shop, "certs"), 300)["ca.crt"]
    assert ca.count("BEGIN CERTIFICATE") == 1 and ca.strip() != old["ca.crt"].strip()
    wait_for_trusted_cas(shop, 1)
    shop.wait_for_members(3)
    assert shop.ctl_json("list")["epoch"] == epoch
    step("the CA is rotated")
