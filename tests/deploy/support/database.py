"""A PostgreSQL server on a host of its own, which accepts only TLS and passwords."""

import pwd
from signal import SIGINT

from support.certificates import tls_secret
from support.container import Container, make_directory
from support.tools import program, until

HOST = "database.example"
PASSWORD = "correct-horse-battery"


class Database:
    def __init__(self, network):
        account = pwd.getpwnam("nobody")
        user = (account.pw_uid, account.pw_gid)
        certificate = tls_secret(network.directory / "database-ca", HOST)
        files = {**certificate, "password": PASSWORD, "hba": "hostssl all all all scram-sha-256\n"}
        mounts = {
            "/db": (make_directory(network.directory / "database", user, 0o700, files, 0o600), True),
            "/etc/passwd": ("/etc/passwd", False),
        }
        self.host = Container(network, "database", mounts=mounts, user=user)
        network.register(HOST, self.host.address)
        self.host.output(
            program("initdb"), "--no-sync", "--no-locale", "-U", "app", "--pwfile=/db/password", "/db/data"
        )
        url = f"postgres://app:{PASSWORD}@{HOST}/postgres?sslrootcert=/etc/lockgate/postgres-ca/ca.crt"
        self.secrets = {"database": {"uri": url}, "database-ca": certificate}
        self.start()

    def start(self):
        self.host.start(
            *(program("postgres"), "-D", "/db/data", "--listen_addresses=0.0.0.0", "--unix_socket_directories="),
            *("--hba_file=/db/hba", "--ssl=on", "--ssl_cert_file=/db/tls.crt", "--ssl_key_file=/db/tls.key"),
            "--shared_buffers=16MB",
        )
        until(lambda: self.host.check() or self.host.execute(program("pg_isready"), "-h", HOST).returncode == 0)

    def stop(self):
        assert self.host.stop(SIGINT) == 0
