"""A threaded loopback web server with files, redirects and optional misbehavior."""

from __future__ import annotations

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any


class WebServer:
    """A server for `files` and `redirects` that records the requested paths."""

    def __init__(self) -> None:
        self.files: dict[str, bytes] = {}
        self.redirects: dict[str, str] = {}
        self.short: set[str] = set()  # Paths whose bodies are truncated.
        self.endless: set[str] = set()  # Paths whose bodies end by closing the connection.
        self.chunked: set[str] = set()
        self.hinted: set[str] = set()  # Paths that first send a 103 interim response.
        self.requests: list[str] = []
        outer = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_GET(self) -> None:
                outer.requests.append(self.path)
                outer.answer(self)

            def log_message(self, *_: Any) -> None:
                return

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._server.daemon_threads = True
        self.port = int(self._server.server_address[1])
        self._thread = threading.Thread(
            target=self._server.serve_forever, args=(0.05,), daemon=True
        )
        self._thread.start()

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def answer(self, handler: BaseHTTPRequestHandler) -> None:
        path = handler.path.partition("?")[0]
        if path in self.redirects:
            handler.send_response(302)
            handler.send_header("Location", self.redirects[path])
            handler.send_header("Content-Length", "0")
            handler.end_headers()
            return
        body = self.files.get(path)
        if body is None:
            handler.send_error(404)
            return
        if path in self.hinted:
            handler.wfile.write(b"HTTP/1.1 103 Early Hints\r\nContent-Encoding: br\r\n\r\n")
        handler.send_response(200)
        handler.close_connection = True
        if path in self.chunked:
            handler.send_header("Transfer-Encoding", "chunked")
            handler.end_headers()
            for begin in range(0, len(body), 65_000):
                piece = body[begin : begin + 65_000]
                handler.wfile.write(b"%x\r\n%s\r\n" % (len(piece), piece))
            handler.wfile.write(b"0\r\n\r\n")
            return
        if path not in self.endless:
            handler.send_header("Content-Length", str(len(body) + (1 if path in self.short else 0)))
        handler.end_headers()
        handler.wfile.write(body)

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()
