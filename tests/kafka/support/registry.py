"""A mock schema registry: the part of Confluent's REST API that serializers and Lockgate use."""

import contextlib
import json
import threading
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote, urlsplit

from .waiting import PATIENCE


class Registry(ThreadingHTTPServer):
    """It stores schemas as they are registered, and checks no compatibility."""

    def __init__(self, authorization=None, tls=None):
        super().__init__(("127.0.0.1", 0), Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        self.authorization, self.schemas, self.subjects = authorization, [], {}
        # The paths of the GET requests. While `responding` is clear, those requests wait.
        self.reads, self.responding = [], threading.Event()
        self.responding.set()

    def register(self, subject, schema):
        schema = {name: schema[name] for name in ("schema", "schemaType", "references") if name in schema}
        if schema.get("schemaType") == "AVRO":
            del schema["schemaType"]
        versions = self.subjects.setdefault(subject, [])
        known = next((one for one in versions if schema.items() <= one.items()), None)
        if not known:
            known = {**schema, "id": len(self.schemas) + 1, "guid": str(uuid.uuid4())}
            known |= {"subject": subject, "version": len(versions) + 1}
            self.schemas.append(known)
            versions.append(known)
        return known

    def find(self, segments):
        match segments:
            case ["schemas", "ids" | "guids", name]:
                return next((one for one in self.schemas if name in (str(one["id"]), one["guid"])), None)
            case ["subjects", subject, "versions", version]:
                return next((one for one in self.subjects.get(subject, []) if str(one["version"]) == version), None)
        return None


class Handler(BaseHTTPRequestHandler):
    def segments(self):
        return [unquote(segment) for segment in urlsplit(self.path).path.split("/")[1:]]

    def do_GET(self):
        self.server.reads.append(self.path)
        self.server.responding.wait(PATIENCE)
        self.respond(self.server.find(self.segments()))

    def do_POST(self):
        schema = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.respond(self.server.register(self.segments()[1], schema))

    def respond(self, found):
        status = 401 if self.headers["Authorization"] != self.server.authorization else 200 if found else 404
        body = json.dumps(found if status == 200 else {"error_code": status * 100 + 1, "message": "no"}).encode()
        # A client that has timed out is gone.
        with contextlib.suppress(ConnectionError):
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def running(**options):
    with Registry(**options) as registry:
        threading.Thread(target=registry.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield registry
        finally:
            registry.responding.set()
            registry.shutdown()
