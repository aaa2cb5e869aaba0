"""Several hosts, synchronous replication, and connection poolers."""

import subprocess
from pathlib import Path

import pytest
from support.broker import background, environment
from support.waiting import until

from harness.cluster import Cluster, create_topic, refusal
from harness.pgbouncer import psql, start_pgbouncer
from harness.postgres import Database, Server
from harness.proxy import Proxy

SOLE = ["controller,broker"]


def test_a_host_that_hangs_is_passed_over(tmp_path: Path, server: Server, database: Database, proxy: Proxy) -> None:
    url = database.url(host=f"127.0.0.1:{proxy.port},127.0.0.1") + "?connect_timeout=2&target_session_attrs=primary"
    with Cluster(tmp_path, SOLE, url) as cluster:
        node = cluster[1]
        assert proxy.sockets
        proxy.black_hole()
        create_topic(node, "after-the-failover")

        # A new process starts with the first host again.
        node.restart()
        create_topic(node, "after-the-restart")


def test_the_error_of_every_host_is_reported(tmp_path: Path, server: Server, database: Database, proxy: Proxy) -> None:
    proxy.black_hole()
    url = database.url(proxy.port, password="wrong", host=f"127.0.0.1:{server.port},127.0.0.1") + "?connect_timeout=3"
    output = refusal(tmp_path, url)
    assert f"PostgreSQL at 127.0.0.1:{server.port}: password authentication failed" in output
    assert f"PostgreSQL at 127.0.0.1:{proxy.port}: no response within 3 s" in output


@pytest.mark.parametrize("interrupt", ["pg_cancel_backend", "pg_terminate_backend"])
def test_no_change_is_acknowledged_without_the_synchronous_standby(
    tmp_path: Path, server: Server, database: Database, interrupt: str
) -> None:
    # This would hide the warning about a cancelled wait.
    database.sql(f"ALTER DATABASE {database.name} SET client_min_messages = error")
    waiting = f"FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND datname = '{database.name}'"
    with Cluster(tmp_path, SOLE, database.url()) as cluster:
        node = cluster[1]
        with server.configured(synchronous_standby_names="absent"):
            until(lambda: server.sql(f"SELECT pid {waiting}"))
            command = node.command("topic", "create", "lonely")
            with background(command, env=environment(), stderr=subprocess.DEVNULL) as client:

                def has_ended() -> bool:
                    server.sql(f"SELECT {interrupt}(pid) {waiting}")
                    return client.poll() is not None or "no longer the active controller" in node.log()

                until(has_ended)
                assert client.poll() != 0
        create_topic(node, "replicated")


def test_a_transaction_pooler_gets_synced_commits_and_no_session_state(tmp_path: Path, database: Database) -> None:
    database.sql(f"ALTER DATABASE {database.name} SET synchronous_commit = off")
    session = "SELECT name, setting FROM pg_settings UNION ALL SELECT name, statement FROM pg_prepared_statements"
    with start_pgbouncer(tmp_path, database, "transaction") as url:
        before = psql(url, session).stdout
        with Cluster(tmp_path, SOLE, url) as cluster:
            node = cluster[1]
            assert psql(url, session).stdout == before != ""

            # The controller's next transaction finds a session without anything that it has set up.
            assert psql(url, "DISCARD ALL").returncode == 0
            database.sql(
                """CREATE TABLE seen (setting text); GRANT INSERT ON seen TO lockgate;
                CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql
                AS $$ BEGIN INSERT INTO seen VALUES (current_setting('synchronous_commit')); RETURN NULL; END $$;
                CREATE CONSTRAINT TRIGGER note AFTER UPDATE ON lockgate_head INITIALLY DEFERRED
                FOR EACH ROW EXECUTE FUNCTION note()"""
            )
            create_topic(node, "orders")
            assert database.sql("SELECT DISTINCT setting FROM seen") == "on"
            assert "prepared statement" not in node.log()


def test_a_statement_pooler_is_named_as_the_cause(tmp_path: Path, database: Database) -> None:
    with start_pgbouncer(tmp_path, database, "statement") as url:
        assert "set the pooler's pool_mode" in refusal(tmp_path, url)
