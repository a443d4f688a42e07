"""Executes the manual's page about the Database resource."""

import pytest
from database import Database
from kubernetes import PROD, install_regent
from page import Page
from statefulset import CREATE_ORDERS


@pytest.mark.engines("postgres")
def test_create_a_database():
    install_regent()
    page, shop = Page("kubernetes/databases"), Database()
    page.paste("Enable the Database controller", "Create a Database", "Check")
    shop.sql(f"{CREATE_ORDERS}; INSERT INTO orders VALUES (1)")
    shop.wait_for_orders(1)
    page.paste("Delete a Database")
    assert not PROD.exists(shop.resource) and not PROD.get("pvc")["items"]
    page.assert_all_executed()
