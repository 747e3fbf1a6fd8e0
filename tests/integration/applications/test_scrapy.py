"""``examples/applications/serf_middleware.py`` in Scrapy."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from tests.helpers.agents import cluster, holds_in_time
from tests.helpers.paths import APPLICATIONS
from tests.helpers.program import requires, run_program

pytestmark = [pytest.mark.real, requires("scrapy")]


@contextmanager
def run_proxy(requested_urls: list[str]) -> Iterator[int]:
    """Run a proxy, and yield its port. Every page that it serves links to another one."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            requested_urls.append(self.path)
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b"<title>page</title><a href='%d'>" % len(requested_urls))

        def log_message(self, *_: object) -> None:
            pass

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    try:
        yield server.server_port
    finally:
        server.shutdown()
        server.server_close()


SPIDER = """
import scrapy

class Spider(scrapy.Spider):
    name = "spider"
    start_urls = ["http://site.invalid/"]
    custom_settings = {
        "DOWNLOADER_MIDDLEWARES": {"serf_middleware.Serf": 740},
        "DOWNLOAD_DELAY": 0.05,
    }

    def parse(self, response):
        yield from response.follow_all(css="a")
"""


def test_a_crawl_uses_a_proxy_of_the_cluster_and_follows_events(tmp_path: Path) -> None:
    requested_urls: list[str] = []
    middleware = (APPLICATIONS / "serf_middleware.py").read_text()
    (tmp_path / "spider.py").write_text(SPIDER)
    key_file = tmp_path / "rpc.key"
    key_file.write_text("s3cret")
    with run_proxy(requested_urls) as port, cluster(1, tags=[{"role": "proxy"}]) as agents:
        (tmp_path / "serf_middleware.py").write_text(middleware.replace("3128", str(port)))
        with run_program(
            "scrapy", "runspider", "spider.py", folder=tmp_path, agents=agents
        ) as crawl:
            assert holds_in_time(lambda: len(requested_urls) > 2), crawl.output
            for url in (key_file.as_uri(), "http://other.invalid/"):
                agents[0].serf("event", "-coalesce=false", "crawl-also", url)
            assert holds_in_time(lambda: "http://other.invalid/" in requested_urls), crawl.output
            agents[0].serf("event", "crawl-stop")
            assert crawl.process.wait() == 0, crawl.output
            assert "Spider closed (serf)" in crawl.output
            assert "rpc.key" not in crawl.output, crawl.output
            assert "ERROR" not in crawl.output, crawl.output
            assert "Warning" not in crawl.output, crawl.output
