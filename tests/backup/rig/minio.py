"""A temporary MinIO server on loopback, and a minimal S3 client for it."""

import contextlib
import hashlib
import hmac
import shutil
import signal
import time
from collections.abc import Iterator, Mapping
from http import HTTPStatus
from http.client import HTTPConnection, HTTPResponse
from typing import BinaryIO
from urllib.parse import quote, urlencode
from xml.etree import ElementTree

from reference.server import ReferenceServer
from support.waiting import until

ACCESS_KEY = "lockgate-tests"
SECRET_KEY = "correct-horse-battery"
REGION = "us-east-1"
BUCKET = "backups"
PAYLOAD_HASH = hashlib.sha256(b"").hexdigest()
COPY_BYTES = 1 << 20


def signed_headers(method: str, host: str, path: str, query: str) -> dict[str, str]:
    """AWS Signature Version 4, for a request without a body."""
    now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    headers = {"host": host, "x-amz-content-sha256": PAYLOAD_HASH, "x-amz-date": now}
    names, scope = ";".join(headers), f"{now[:8]}/{REGION}/s3/aws4_request"
    lines = [method, path, query, *(f"{name}:{value}" for name, value in headers.items()), "", names, PAYLOAD_HASH]
    text = f"AWS4-HMAC-SHA256\n{now}\n{scope}\n" + hashlib.sha256("\n".join(lines).encode()).hexdigest()
    digest = f"AWS4{SECRET_KEY}".encode()
    for part in [*scope.split("/"), text]:
        digest = hmac.digest(digest, part.encode(), "sha256")
    fields = f"Credential={ACCESS_KEY}/{scope}, SignedHeaders={names}, Signature={digest.hex()}"
    return {**headers, "authorization": f"AWS4-HMAC-SHA256 {fields}"}


class Minio(ReferenceServer):
    """Has one bucket, and keeps its address and objects across restarts."""

    ready_pattern = "API: http"

    def launch(self) -> None:
        variables = {"MINIO_ROOT_USER": ACCESS_KEY, "MINIO_ROOT_PASSWORD": SECRET_KEY}
        # No update check, no telemetry, and no second listener for the console.
        variables |= {"MINIO_UPDATE": "off", "MINIO_CALLHOME_ENABLE": "off", "MINIO_BROWSER": "off"}
        self.spawn(["minio", "server", "--address", self.address, "data"], variables)

    def wait_ready(self) -> None:
        super().wait_ready()
        until(self._create_bucket)

    def thaw(self) -> None:
        assert self.process, "the server was never started"
        self.process.send_signal(signal.SIGCONT)

    def objects(self, prefix: str) -> dict[str, int]:
        """Returns the sizes by key."""
        sizes: dict[str, int] = {}
        query = {"list-type": "2", "prefix": prefix}
        while True:
            with self._connect() as connection:
                page = ElementTree.fromstring(self._call(connection, "GET", "", query).read())
            for item in page.iterfind("{*}Contents"):
                sizes[item.findtext("{*}Key", "")] = int(item.findtext("{*}Size", ""))
            if not (token := page.findtext("{*}NextContinuationToken")):
                return sizes
            query["continuation-token"] = token

    def download(self, keys: list[str], file: BinaryIO) -> None:
        """Appends the objects to a file, one after another on one connection."""
        with self._connect() as connection:
            for key in keys:
                shutil.copyfileobj(self._call(connection, "GET", key, {}), file, COPY_BYTES)

    def delete(self, key: str) -> None:
        with self._connect() as connection:
            self._call(connection, "DELETE", key, {})

    def _create_bucket(self) -> bool:
        with self._connect() as connection:
            return self._send(connection, "PUT", "", {}).status in (HTTPStatus.OK, HTTPStatus.CONFLICT)

    @contextlib.contextmanager
    def _connect(self) -> Iterator[HTTPConnection]:
        with contextlib.closing(HTTPConnection(self.address, timeout=self.timeout)) as connection:
            yield connection

    def _call(self, connection: HTTPConnection, method: str, key: str, query: Mapping[str, str]) -> HTTPResponse:
        response = self._send(connection, method, key, query)
        assert response.status < HTTPStatus.MULTIPLE_CHOICES, f"{method} {key}: {response.read()!r}"
        return response

    def _send(self, connection: HTTPConnection, method: str, key: str, query: Mapping[str, str]) -> HTTPResponse:
        path, text = quote(f"/{BUCKET}/{key}"), urlencode(sorted(query.items()), quote_via=quote)
        target = f"{path}?{text}" if text else path
        connection.request(method, target, headers=signed_headers(method, self.address, path, text))
        return connection.getresponse()
