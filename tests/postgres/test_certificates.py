"""Server and client certificates, made with OpenSSL as the PostgreSQL manual describes."""

import contextlib
import datetime
import subprocess
from pathlib import Path
from urllib.parse import quote

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from support.waiting import PATIENCE

from harness.cluster import Cluster, create_topic, refusal
from harness.postgres import CERTIFIED, Database, Server

NEW_KEY = ["-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
LEAF = "basicConstraints=CA:FALSE"


def openssl(*arguments: str | Path) -> None:
    subprocess.run(["openssl", *arguments], check=True, capture_output=True, timeout=PATIENCE)


def self_signed(path: Path, name: str, *options: str) -> Path:
    """OpenSSL marks it as a CA. The key is beside it."""
    openssl("req", "-x509", *NEW_KEY, "-subj", f"/CN={name}", "-keyout", key_of(path), "-out", path, *options)
    return path


def signed(path: Path, name: str, issuer: Path, extension: str = "") -> Path:
    """Without an extension, OpenSSL before 3.2 writes X.509 version 1."""
    request, extensions = path.with_suffix(".csr"), path.with_suffix(".ext")
    extensions.write_text(extension)
    openssl("req", "-new", *NEW_KEY, "-subj", f"/CN={name}", "-keyout", key_of(path), "-out", request)
    options: list[str | Path] = ["-extfile", extensions] if extension else []
    openssl("x509", "-req", "-in", request, "-CA", issuer, "-CAkey", key_of(issuer), "-out", path, *options)
    return path


def key_of(certificate: Path) -> Path:
    return certificate.with_suffix(".key")


def serving(server: Server, certificate: Path) -> contextlib.AbstractContextManager[None]:
    key = server.install(key_of(certificate))
    return server.configured(ssl_cert_file=server.install(certificate), ssl_key_file=key)


def url(database: Database, root: Path) -> str:
    return f"{database.url(host='localhost')}?sslmode=verify-full&sslrootcert={quote(str(root), safe='')}"


def assert_works(directory: Path, url: str) -> None:
    with Cluster(directory / "working", ["controller,broker"], url) as cluster:
        create_topic(cluster[1], "orders")


def test_a_self_signed_certificate_is_trusted_only_as_itself(tmp_path: Path, database: Database) -> None:
    own, other = (self_signed(tmp_path / file, "localhost") for file in ("own file.crt", "other.crt"))
    with serving(database.server, own):
        assert_works(tmp_path, url(database, own))
        assert "set sslrootcert" in refusal(tmp_path, url(database, other))
        assert "is not valid for 127.0.0.1" in refusal(tmp_path, url(database, own).replace("localhost", "127.0.0.1"))


def test_an_expired_self_signed_certificate_is_rejected(tmp_path: Path, database: Database) -> None:
    key, path = ec.generate_private_key(ec.SECP256R1()), tmp_path / "expired.crt"
    name, pem = x509.Name.from_rfc4514_string("CN=localhost"), serialization.Encoding.PEM
    period = datetime.datetime(2020, 1, 1), datetime.datetime(2021, 1, 1)
    certificate = x509.CertificateBuilder(name, name, key.public_key(), 1, *period).sign(key, hashes.SHA256())
    path.write_bytes(certificate.public_bytes(pem))
    key_of(path).write_bytes(key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()))
    with serving(database.server, path):
        assert "is valid only from" in refusal(tmp_path, url(database, path))


def test_a_common_name_needs_the_right_issuer(tmp_path: Path, database: Database) -> None:
    root, impostor = (self_signed(tmp_path / file, "root") for file in ("root.crt", "impostor.crt"))
    with serving(database.server, signed(tmp_path / "server.crt", "localhost", root, LEAF)):
        assert_works(tmp_path, url(database, root))
        assert "set sslrootcert" in refusal(tmp_path, url(database, impostor))


@pytest.mark.parametrize(
    ("constraints", "extension", "message"),
    [
        ([], "subjectAltName=DNS:other.example", "must name the URL's host"),
        (["-addext", "nameConstraints=permitted;DNS:other.example"], LEAF, "no subject alternative name"),
    ],
    ids=["alternative-name", "name-constraint"],
)
def test_a_common_name_overrides_no_extension(
    tmp_path: Path, database: Database, constraints: list[str], extension: str, message: str
) -> None:
    root = self_signed(tmp_path / "root.crt", "root", *constraints)
    with serving(database.server, signed(tmp_path / "server.crt", "localhost", root, extension)):
        assert message in refusal(tmp_path, url(database, root))


def test_a_version_1_certificate_is_rejected_with_a_remedy_that_works(tmp_path: Path, database: Database) -> None:
    root, remedy = self_signed(tmp_path / "root.crt", "root"), "subjectAltName=DNS:localhost"
    plain = signed(tmp_path / "plain.crt", "localhost", root)
    if x509.load_pem_x509_certificate(plain.read_bytes()).version != x509.Version.v1:
        pytest.skip("this OpenSSL does not write version 1")
    with serving(database.server, plain):
        assert f"-extfile <(echo {remedy})" in refusal(tmp_path, url(database, root))
    with serving(database.server, signed(tmp_path / "server.crt", "localhost", root, remedy)):
        assert_works(tmp_path, url(database, root))


def test_a_client_certificate_replaces_the_password(tmp_path: Path, server: Server, database: Database) -> None:
    root = self_signed(tmp_path / "root.crt", "root")
    own, stranger = signed(tmp_path / "own.crt", CERTIFIED, root), self_signed(tmp_path / "stranger.crt", CERTIFIED)
    base = f"postgres://{CERTIFIED}@127.0.0.1:{server.port}/{database.name}?sslrootcert={server.certificate}"
    with server.configured(ssl_ca_file=server.install(root)):
        assert_works(tmp_path, f"{base}&sslcert={own}&sslkey={key_of(own)}")
        for parameters, message in [
            ("", "set sslcert and sslkey"),
            (f"&sslcert={stranger}&sslkey={key_of(stranger)}", "the server's ssl_ca_file"),
            (f"&sslcert={own}&sslkey={key_of(stranger)}", "does not match"),
            (f"&sslcert={own}&sslkey={own}", "no PEM private key, but a certificate"),
        ]:
            assert message in refusal(tmp_path, base + parameters)
