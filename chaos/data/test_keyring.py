"""MySQL's file keyring travels in an encrypted base backup."""

import json
from pathlib import Path

import pytest
from backups import back_up, new_key, restore, wait_green, write
from cluster import Cluster
from machine import directory


@pytest.mark.engines("mysql")
def test_encrypted_tables_restore_after_the_loss_of_the_keyring():
    with Cluster() as cluster:
        root, keyring = cluster.install.root, directory() / "keyring"
        for programs, plugins in (("usr/sbin", "usr/lib/mysql/plugin"), ("opt/servers/bin", "opt/servers/lib/plugin")):
            if (root / plugins / "component_keyring_file.so").exists():
                (root / programs / "mysqld.my").write_text('{"components": "file://component_keyring_file"}')
                (root / plugins / "component_keyring_file.cnf").write_text(json.dumps({"path": str(keyring), "read_only": False}))
                cluster.install.server = str(Path("/", programs, "mysqld"))
        cluster.config["backup"]["key_file"] = new_key(cluster.home / "key")
        wait_green(cluster.start())
        cluster.db.sql("CREATE TABLE orders (id serial PRIMARY KEY, note text) ENCRYPTION = 'Y'")
        back_up(cluster.first)
        expected = write(cluster)
        cluster.stop()
        keyring.unlink()
        assert "Restored the keyring" in restore(cluster, expected, "--latest")
