"""TLS Secrets as cert-manager writes them."""

from support.tools import run

REQUEST = ["openssl", "req", "-x509", "-nodes", "-days", "90", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]


def tls_secret(directory, *names):
    """Returns a certificate for these DNS names, its key, and a new CA that signed it."""
    directory.mkdir()
    run(*REQUEST, "-subj", "/CN=ca", "-keyout", "ca.key", "-out", "ca.crt", cwd=directory)
    run(
        *REQUEST,
        *("-subj", "/CN=lockgate", "-keyout", "tls.key", "-out", "tls.crt", "-CA", "ca.crt", "-CAkey", "ca.key"),
        *("-addext", "subjectAltName=" + ",".join(f"DNS:{name}" for name in names)),
        *("-addext", "basicConstraints=critical,CA:FALSE"),
        cwd=directory,
    )
    return {name: (directory / name).read_text() for name in ("ca.crt", "tls.crt", "tls.key")}
