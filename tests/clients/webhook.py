"""A webhook receiver that verifies every request with the standardwebhooks library.

Usage: webhook.py HOST:PORT [CERTIFICATE_AND_KEY]

It reads its secret from webhook.secret, and appends each request to webhook.jsonl. While the file webhook.refuse exists,
it responds with the status and Retry-After in that file. It rejects batches that contain the payload "poison", and all
messages while the file webhook.broken exists. The payload "crash" causes a 500, and "close" a closed connection. These
three payloads are ordinary while the file webhook.fixed exists.

While the file webhook.authorization exists, requests need its content as their Authorization header. GET returns the file
jwks.json, and the path /moved redirects to /target.
"""

import json
import ssl
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from socketserver import TCPServer
from threading import Lock

from standardwebhooks.webhooks import Webhook, WebhookVerificationError

LOG = Lock()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        self.respond("200", [], body=Path("jwks.json").read_bytes())

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        retry_after, messages = "", []
        try:
            batch = Webhook(Path("webhook.secret").read_text().strip()).verify(body, dict(self.headers))
            messages = batch["data"]["messages"]
            status, retry_after = Path("webhook.refuse").read_text().split()
        except WebhookVerificationError:
            status = "400"
        except FileNotFoundError:
            payloads = [] if Path("webhook.fixed").exists() else [message["payload"] for message in messages]
            if "close" in payloads:
                self.close_connection = True
                return
            is_rejected = "poison" in payloads or (payloads and Path("webhook.broken").exists())
            status = "500" if "crash" in payloads else "422" if is_rejected else "200"
        self.respond(status, messages, retry_after)

    def respond(self, status: str, messages: list[dict], retry_after: str = "", body: bytes = b"") -> None:
        required = Path("webhook.authorization")
        if required.exists() and self.headers["authorization"] != required.read_text().strip():
            status = "401"
        elif self.path == "/moved":
            status = "307"
        record = {
            "authorization": self.headers["authorization"],
            "id": self.headers["webhook-id"],
            "path": self.path,
            "port": self.client_address[1],
            "time": time.monotonic(),
            "status": int(status),
            "messages": messages,
        }
        with LOG, Path("webhook.jsonl").open("a") as log:
            log.write(json.dumps(record) + "\n")
        self.send_response_only(int(status))
        if retry_after:
            self.send_header("Retry-After", retry_after)
        if status == "307":
            self.send_header("Location", "/target")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if body:
            self.wfile.write(body)


class Server(ThreadingHTTPServer):
    request_queue_size = 128

    def server_bind(self) -> None:
        # The base class would look up the address in the DNS.
        TCPServer.server_bind(self)


host, port = sys.argv[1].split(":")
server = Server((host, int(port)), Handler)
if len(sys.argv) > 2:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(sys.argv[2])
    server.socket = context.wrap_socket(server.socket, server_side=True)
Path("webhook.jsonl").touch()
print(f"{host}:{server.server_address[1]}", flush=True)
server.serve_forever()
