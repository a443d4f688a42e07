"""The fake S3 bucket."""

from contextlib import closing
from http.client import HTTPConnection

import pytest
from bucket import Bucket


@pytest.fixture
def bucket(tmp_path):
    with Bucket(tmp_path, 0) as server:
        yield server
        server.shutdown()


def test_listing_honours_prefix_delimiter_and_start_after(bucket):
    bucket.add(dict.fromkeys(("a/1", "a/2", "b/c/1", "b/c/2", "b/d/1"), b""))
    assert bucket.page({"prefix": "a/"}).count("<Key>") == 2
    assert bucket.page({"prefix": "a/", "start-after": "a/1"}).count("<Key>") == 1
    page = bucket.page({"prefix": "b/", "delimiter": "/"})
    assert (page.count("<Prefix>"), page.count("<Key>")) == (2, 0)


def test_refused_uploads_are_dropped_and_unanswered_ones_are_stored(bucket):
    def create(mode):
        bucket.mode = mode
        with closing(HTTPConnection(*bucket.server_address, timeout=10)) as connection:
            connection.request("PUT", "/bucket/a", mode, {"If-None-Match": "*"})
            return connection.getresponse().status

    assert (create("Unavailable"), create("Full")) == (503, 507)
    with pytest.raises(ConnectionError):
        create("LostReplies")
    assert (create("LostReplies"), create("Healthy"), bucket.objects) == (412, 412, {"a": b"LostReplies"})
