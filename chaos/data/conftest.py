import pytest
from cluster import Cluster
from machine import POSTGRES


@pytest.fixture(scope="module")
def cluster():
    with Cluster() as cluster:
        cluster.database["server_settings"] = {"max_prepared_transactions": "5"} if POSTGRES else {"event_scheduler": "ON"}
        cluster.start().wait_for_base()
        yield cluster


@pytest.fixture
def new(cluster):
    with Cluster(backups=False) as new:
        new.database = cluster.database
        yield new
