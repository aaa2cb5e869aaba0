"""An identity provider on loopback, whose tokens a broker exchanges for its own."""

import base64
import contextlib
import json
import threading
import time
import urllib.request
from http.server import BaseHTTPRequestHandler, HTTPServer

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from .waiting import PATIENCE, unique


def segment(content):
    data = content if isinstance(content, bytes) else json.dumps(content).encode()
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def http(broker, method, path, body):
    headers = {"Authorization": f"Bearer {broker.key}", "Content-Type": "application/json"}
    request = urllib.request.Request(broker.url + path, json.dumps(body).encode(), headers, method=method)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=PATIENCE) as response:
        return json.loads(response.read() or "null")


class Documents(BaseHTTPRequestHandler):
    def do_GET(self):
        url, public = self.server.url, segment(self.server.key.public_key().public_bytes_raw())
        keys = {"keys": [{"kty": "OKP", "crv": "Ed25519", "alg": "EdDSA", "kid": "only", "x": public}]}
        body = json.dumps(keys if self.path == "/keys" else {"issuer": url, "jwks_uri": f"{url}/keys"}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class Provider(HTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), Documents)
        self.key, self.host = Ed25519PrivateKey.generate(), f"127.0.0.1:{self.server_port}"
        self.url = f"http://{self.host}"

    def token(self, broker, tenant, role, **settings):
        """Returns a Lockgate token that holds one of the tenant's roles."""
        audience = unique("audience")
        settings |= {"issuer": self.url, "audience": audience, "mappings": [{"role": role}]}
        http(broker, "PUT", f"/v1/tenants/{tenant}/identity-providers/sso", settings)
        claims = {"iss": self.url, "aud": audience, "sub": "ann", "exp": int(time.time()) + 3600}
        message = f"{segment({'alg': 'EdDSA', 'kid': 'only'})}.{segment(claims)}"
        body = {"tenant": tenant, "subject_token": f"{message}.{segment(self.key.sign(message.encode()))}"}
        return http(broker, "POST", "/v1/token/exchange", body)["access_token"]


@contextlib.contextmanager
def start_provider():
    with Provider() as provider:
        threading.Thread(target=provider.serve_forever, args=[0.1], daemon=True).start()
        try:
            yield provider
        finally:
            provider.shutdown()
