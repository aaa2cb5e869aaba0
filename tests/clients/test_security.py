"""TLS, QUIC and logins."""

import subprocess

import lockgate
import lockgate.celery
import pytest
from kombu import Connection
from launcher import HOST

from processes import DRIVERS
from support import brokers
from support.waiting import PATIENCE

PASSWORD = "correct-horse"


@pytest.fixture
def secured(tmp_path):
    certificate, key = tmp_path / "cert.pem", tmp_path / "key.pem"
    command = ["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=broker"]
    command += ["-addext", f"subjectAltName=IP:{HOST}", "-addext", "basicConstraints=CA:FALSE"]
    subprocess.run([*command, "-out", certificate, "-keyout", key], check=True, capture_output=True, timeout=PATIENCE)
    with brokers.single(tmp_path, tls_cert_file=certificate, tls_key_file=key, tls_quic="on") as cluster:
        cluster.cli("queue", "create", "shop/jobs")
        cluster.cli("user", "create", "ann", "--grant", "publish:topic:shop/jobs", stdin=PASSWORD)
        yield cluster


def test_every_client_reads_the_variables(secured, start, tmp_path):
    (tmp_path / "password").write_text(f"{PASSWORD}\n")
    login = {"user": "ann", "password_file": "password", "tls_ca": "cert.pem"}
    for command in DRIVERS.values():
        for quic in (0, 1):
            driver = start(secured, *command, **login, quic=quic)
            assert driver.request("publish", "shop/jobs", "job") == "ok", driver
            assert driver.request("work", "shop/jobs") == "forbidden not_applied", driver
        driver = start(secured, *command, **login, tls_server_name="other.example")
        assert driver.request("publish", "shop/jobs", "job") == "connect not_applied", driver


def test_arguments_override_the_variables(secured, tmp_path, monkeypatch):
    monkeypatch.setenv("LOCKGATE_API_KEY", "wrong")
    with lockgate.Client([secured.address], user="ann", password=PASSWORD, tls_ca=tmp_path / "cert.pem") as client:
        with pytest.raises(lockgate.RefusedError):
            client.create_topic("other")
        client.reauthenticate(secured.nodes[1].key)
        assert client.create_topic("other")


def test_a_celery_producer_needs_only_to_publish(secured, tmp_path):
    ssl = {"ca_certs": tmp_path / "cert.pem"}
    with Connection(f"lockgate://ann:{PASSWORD}@{secured.address}/shop", ssl=ssl) as connection:
        connection.SimpleQueue("jobs").put("job")
    with Connection(f"lockgate://:{secured.nodes[1].key}@{secured.address}/shop", ssl=ssl) as connection:
        assert connection.SimpleQueue("jobs").get(timeout=PATIENCE).payload == "job"
