"""
A Scrapy middleware: requests go through proxies that are alive, and events control the crawl.

It needs Scrapy 2.14 or later. Save it beside your ``settings.py``, and add there:

    DOWNLOADER_MIDDLEWARES = {"myproject.serf_middleware.Serf": 740}

``txserf event crawl-also URL`` adds a page, and ``txserf event crawl-stop`` ends the crawl. Every
member can send these events, so set ``allowed_domains`` in your spider. Start the agents with
``-snapshot``, or they can replay an old ``crawl-stop``.

If no node has the tag ``role=proxy``, requests go directly to the website.
"""

import math
import random

import scrapy
from scrapy import signals

import txserf


class Serf:
    def __init__(self, crawler):
        self.crawler = crawler
        self.serf = txserf.aio.Serf()
        self.proxies = txserf.aio.ClusterView(self.serf, tags={"role": "proxy"})
        crawler.signals.connect(self.opened, signals.spider_opened)
        crawler.signals.connect(self.closed, signals.spider_closed)

    @classmethod
    def from_crawler(cls, crawler):
        return cls(crawler)

    async def opened(self, spider):
        spider.logger.info("waiting for a Serf agent")
        self.serf.stream("user:crawl-also,user:crawl-stop").add_callback(self.event_received)
        await self.proxies.when_ready(math.inf)  # the agent may start later

    async def closed(self):
        await self.proxies.close()
        await self.serf.close()

    async def event_received(self, event):
        if event.name == "crawl-also":
            url = event.payload.decode(errors="replace")
            if url.startswith(("http://", "https://")):  # Scrapy would also read file:///etc/passwd
                self.crawler.engine.crawl(scrapy.Request(url))
        elif event.name == "crawl-stop":
            await self.crawler.engine.close_spider_async(reason="serf")

    def process_request(self, request):
        proxies = self.proxies.select()
        if proxies:
            proxy = random.choice(proxies)
            request.meta["proxy"] = f"http://{proxy.address}:3128"
