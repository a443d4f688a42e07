import pytest
from fixtures import AuditedCluster, kill_member
from receiver import Receiver


@pytest.fixture(scope="module")
def receiver():
    with Receiver() as receiver:
        yield receiver
        receiver.shutdown()


@pytest.fixture(scope="module")
def cluster(receiver):
    cluster = AuditedCluster(receiver)
    try:
        cluster.start().wait_for_base()
        yield cluster
    finally:
        for member in cluster.members:
            kill_member(member)


@pytest.fixture(autouse=True)
def forget_deliveries(receiver):
    """The reference library refuses a signature that is five minutes old."""
    receiver.accepted.clear()
