"""Settings, TLS, and the files that users supply."""

import json
import subprocess

import pytest
from launcher import BINARY
from support.broker import environment
from support.certificates import self_signed
from support.waiting import PATIENCE, until

from harness.cluster import Cluster, create_topic
from harness.postgres import PASSWORD

SOLE = ["controller,broker"]


def run(*arguments, **variables):
    options = {"capture_output": True, "text": True, "timeout": 6 * PATIENCE, "env": environment(**variables)}
    return subprocess.run([BINARY, *arguments], **options)


@pytest.mark.parametrize(
    ("url", "message"),
    [
        (lambda db: db.url(password="wrong-horse-battery"), "password authentication failed"),
        (lambda db: db.url() + "_absent", "create the database"),
        (lambda db: db.url(password="a@horse-battery"), "percent-encoded"),
        (lambda db: db.url().replace("postgres:", "mysql:"), "expected postgres://"),
        (lambda db: db.url() + "?sslmode=prefer", "verify-full or disable"),
        (lambda db: db.url() + "?sslmode=require", "set sslrootcert"),
        (lambda db: db.url() + "?sslrootcert=absent.pem", "cannot be read"),
        (lambda db: db.url(host="localhost") + f"?sslrootcert={db.server.certificate}", "must name the URL's host"),
        (lambda db: db.url() + "?target_session_attrs=standby", "must be primary or read-write"),
        (lambda db: db.url() + "?sslcert=client.crt", "both sslcert and sslkey"),
    ],
    ids=["password", "database", "at-sign", "scheme", "sslmode", "untrusted", "ca-file", "host-name", "standby", "key"],
)
def test_a_wrong_url_stops_the_start_without_showing_the_password(tmp_path, database, url, message):
    node = Cluster(tmp_path, SOLE, url(database), log_level="debug")[1]
    try:
        output = node.refusal()
    finally:
        node.kill()
    assert message in output
    assert "horse-battery" not in output


def test_settings_are_checked_and_the_url_is_never_shown(tmp_path):
    url = f"postgres://lockgate:{PASSWORD}@127.0.0.1/lockgate"
    run("cluster", "secret", "--file", tmp_path / "secret")
    backend = {"LOCKGATE_METADATA_BACKEND": "postgres", "LOCKGATE_CLUSTER_SECRET_FILE": tmp_path / "secret"}
    for form in ([], ["--json"]):
        shown = run(*form, "config", "show", LOCKGATE_METADATA_POSTGRES_URL=url, **backend).stdout
        assert "(hidden)" in shown
        assert PASSWORD not in shown
    for variables, message in [
        ({"LOCKGATE_METADATA_BACKEND": "postgres", "LOCKGATE_METADATA_POSTGRES_URL": url}, "needs a cluster"),
        (backend, "a controller needs"),
        ({**backend, "LOCKGATE_METADATA_POSTGRES_URL_FILE": url}, "not the path of a file"),
        ({**backend, "LOCKGATE_METADATA_POSTGRES_URL_FILE": tmp_path / "absent"}, "cannot be read"),
        ({**backend, "LOCKGATE_METADATA_POSTGRES_URL_FILE": "f", "LOCKGATE_METADATA_POSTGRES_URL": url}, "only one"),
    ]:
        result = run("config", "check", **variables)
        assert result.returncode == 1
        assert message in result.stderr
        assert PASSWORD not in result.stderr


def test_tls_is_verified_and_the_url_file_is_read_again(tmp_path, server, database):
    file, ca = tmp_path / "url", self_signed(tmp_path, "other")[0]
    file.write_text(f"{database.url()}?sslmode=verify-full&sslrootcert={server.certificate}\r\n", encoding="utf-8-sig")
    cluster = Cluster(tmp_path, SOLE, database.url(), metadata_postgres_url_file=file)
    node = cluster[1]
    del node.env["LOCKGATE_METADATA_POSTGRES_URL"]
    sessions = f"FROM pg_stat_activity JOIN pg_stat_ssl USING (pid) WHERE datname = '{database.name}'"
    with cluster:
        node.cli("topic", "create", "encrypted")
        assert server.sql(f"SELECT DISTINCT ssl {sessions} AND application_name = 'lockgate'") == "t"

        file.write_text(f"{database.url()}?sslrootcert={ca}")
        server.sql(f"SELECT pg_terminate_backend(pid) {sessions}")
        until(lambda: "certificate" in " ".join(node.probe("ready").json()["impaired"]))
        file.write_text(database.url())
        create_topic(node, "plain")
        assert PASSWORD not in node.log()


def test_a_second_cluster_cannot_use_the_same_database(tmp_path, database):
    with Cluster(tmp_path / "first", SOLE, database.url()) as first:
        first[1].cli("topic", "create", "orders")
        first[1].stop()
        intruder = Cluster(tmp_path / "second", SOLE, database.url())[1]
        try:
            assert "belongs to cluster" in intruder.refusal()
        finally:
            intruder.kill()
        first.start_all()
        assert first[1].topics() == {"orders"}


def test_damaged_exports_are_rejected(tmp_path):
    with Cluster(tmp_path, SOLE, None) as cluster:
        node, file = cluster[1], tmp_path / "export.json"
        node.cli("cluster", "export", file)
        text = file.read_text()
        assert "the file exists" in node.error("cluster", "export", file)
        contents = json.loads(text)
        for damaged, message in [
            ("", "not a complete"),
            (text[: len(text) // 2], "not a complete"),
            ("[]", "it has no format"),
            (json.dumps({**contents, "format": "lockgate-catalog-2"}), "its format is not"),
            (json.dumps({**contents, "snapshot": "AAAA" + contents["snapshot"]}), "does not match its checksum"),
        ]:
            file.write_text(damaged)
            assert message in node.error("cluster", "import", file, "--yes")
        file.write_text(text.replace("\n", "\r\n"), encoding="utf-16")
        assert "the cluster is running" in node.error("cluster", "import", file, "--yes")


def test_the_benchmark_reports_both_backends_and_leaves_no_tables(tmp_path, database):
    (tmp_path / "url").write_text(database.url())
    arguments = ["--postgres-url-file", tmp_path / "url", "--changes", "5", "--kills", "1"]
    result = run("--json", "bench", "metadata", *arguments, TMPDIR=tmp_path)
    assert result.returncode == 0, result.stderr
    report = json.loads(result.stdout)
    for backend in ("raft", "postgres"):
        assert (report[backend]["change_ms"]["count"], report[backend]["failover_ms"]["count"]) == (5, 1)
    assert database.sql("SELECT count(*) FROM pg_tables WHERE tablename LIKE 'lockgate%'") == "0"
