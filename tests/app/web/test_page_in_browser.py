"""The page in a real browser, on an embedded cluster."""

from __future__ import annotations

import itertools
import json
import time
from collections.abc import Awaitable, Callable
from functools import partial

import pytest
from msgspec.structs import replace
from twisted.internet.defer import Deferred, succeed

from tests.app.web.browser import Page
from tests.app.web.page_fixtures import *  # noqa: F403  # pytest finds fixtures by their names
from tests.app.web.page_fixtures import Serve
from tests.app.web.served_page import (
    TOKEN,
    delay_next_action,
    event_rows,
    open_details,
    row_of,
    submit_dialog,
    wait_for_error,
    wait_for_status,
)
from tests.helpers.in_reactor import in_reactor
from txserf._core.rpc import codec
from txserf._core.rpc.model import Gap, Member, MemberEvent, QueryEvent
from txserf._core.serf.serf import Serf
from txserf.embedded import EmbeddedCluster

pytestmark = [pytest.mark.subprocess, pytest.mark.slow_or_extra]

_SCRIPT = "<script>alert(1)</script>"
_IMAGE = '"><img src=x onerror=alert(1)>'
_MAY_HAVE_BEEN_SENT = "It may have been sent"


@in_reactor
async def test_a_failure_changes_headline_title_and_icon(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    page = await serve().open()
    await page.wait_for_text("#headline", "All 3 alive")
    assert await title_icon_and_headline(page) == ["All 3 alive", "icon-ok.svg", "All 3 alive"]

    cluster.fail("n3")
    await page.wait_for_text("#headline", "1 failed")
    assert await title_icon_and_headline(page) == [
        "1 failed",
        "icon-failed.svg",
        "1 failed 2 alive",
    ]
    await wait_for_status(page, "n3", "failed")

    cluster.recover("n3")
    await page.wait_for_text("#headline", "All 3 alive")
    await page.wait_for_text("#feed", "n3 is back after")


@in_reactor
async def test_a_failed_template_is_a_warning_on_a_live_page(serve: Serve) -> None:
    server = serve()
    server.why_not_ready = "the template for hosts has failed"
    page = await server.open()
    await page.wait_for_text("#health-warning", server.why_not_ready)
    await page.wait_for_text("#service-line", "Live from agent")
    await page.wait_for_text("#headline", "All 3 alive")


@in_reactor
async def test_the_accessible_name_of_a_tile_contains_its_visible_text(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    for name in ("web-1", "web-2", "db-1", "db-2"):
        cluster.add(name, {"role": name.partition("-")[0]})
    cluster.fail("web-2")
    page = await serve().open()
    await page.wait_for_text("#headline", "1 failed")

    tiles = await page.evaluate(
        "[...document.querySelectorAll('.tile')].map((tile) => [tile.ariaLabel, tile.innerText])"
    )
    assert "web 2 1 failed" in dict(tiles)
    for name, text in tiles:
        assert " ".join(text.split()) in name


@in_reactor
async def test_long_numbers_do_not_cut_off_the_name_of_a_tile(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    for name in ("worker-1", "worker-2"):
        cluster.add(name, {"role": "worker"})
    cluster.fail("worker-2")
    page = await serve().open()
    await page.wait_for_text("#tiles .failed-count", "1")

    assert await page.evaluate("""{
        const tile = document.querySelector(".tile[data-value=worker]");
        tile.querySelector(".total").textContent = "3,000";
        tile.querySelector(".failed-count span").textContent = "1,650";
        const name = tile.querySelector("b");
        name.scrollWidth === name.clientWidth;
    }""")


@in_reactor
async def test_the_latest_mark_has_a_label_and_no_label_touches_anything(serve: Serve) -> None:
    server = serve()
    server.backdate_events(3000)
    page = await server.open()
    await page.wait_for_text("#headline", "All 3 alive")
    payload_by_age = {2900: "first", 1500: "W" * 17, 600: "third", 30: "fourth", 0: "last"}
    for age, payload in payload_by_age.items():
        server.backdate_events(age)
        await server.serf.event("deploy", payload)
        await page.wait_for_text("#feed", payload)
    await page.wait_until("document.querySelectorAll('#timeline .mark').length === 5")

    labels, marks = await page.evaluate("""[".label", ".mark"].map((selector) =>
        [...document.querySelectorAll(`#timeline ${selector}`)].map((element) =>
            element.getBoundingClientRect().toJSON()))""")
    await page.wait_for_text("#timeline .label", "deploy last")
    for label, other in itertools.product(labels, labels + marks):
        is_beside = label["right"] < other["left"] or other["right"] < label["left"]
        assert other is label or is_beside or label["bottom"] < other["top"]


@in_reactor
async def test_a_hidden_tab_shows_a_failure_by_polling(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    server = serve()
    page = await server.open()
    await page.wait_for_text("#headline", "All 3 alive")
    foreground = await server.open()
    await page.wait_until("document.hidden")
    await foreground.wait_for_text("#state", "Open pages and readers1")

    cluster.fail("n3")
    await page.wait_until("document.title.startsWith('1 failed')")
    assert await title_icon_and_headline(page) == [
        "1 failed",
        "icon-failed.svg",
        "1 failed 2 alive",
    ]


@in_reactor
async def test_the_page_recovers_from_a_stalled_stream(
    serve: Serve, cluster: EmbeddedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = serve()
    page = await server.open()
    await page.wait_for_text("#headline", "All 3 alive")
    for subscriber in server.broadcaster.subscribers:
        monkeypatch.setattr(subscriber.request, "write", lambda data: None)  # a proxy hangs

    cluster.fail("n3")
    await page.wait_for_text("#headline", "1 failed")


@in_reactor
async def test_the_timeline_starts_when_txserf_started(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    async with Serf(cluster.agents["n1"].endpoint()) as serf:
        failures = serf.stream("member-failed")
        await failures.when_active()
        cluster.fail("n3")
        await anext(failures)

    server = serve()
    page = await server.open()
    await page.wait_for_text("#headline", "1 failed")

    began_ms = server.monitor.history.began
    assert began_ms is not None
    began = time.strftime("%H:%M", time.localtime(began_ms / 1000))
    await page.wait_for_text("#chart-caption", f"Since {began}: up to 1 failed")
    await page.wait_until(
        "document.querySelector('#timeline .failures').getAttribute('d').startsWith('M0 ')"
    )


@in_reactor
async def test_a_wrong_browser_clock_is_ignored(serve: Serve, cluster: EmbeddedCluster) -> None:
    page = await serve().open()
    wrong_clock = "const realNow = Date.now; Date.now = () => realNow() + 3 * 3_600_000;"
    await page.send("Page.addScriptToEvaluateOnNewDocument", source=wrong_clock)
    await page.send("Page.reload")
    await page.wait_for_text("#headline", "All 3 alive")

    cluster.fail("n3")
    assert " s" in await page.wait_for_text("[data-status=failed] .status", "failed for")


@in_reactor
async def test_long_names_are_not_truncated(serve: Serve, cluster: EmbeddedCluster) -> None:
    for name in ("payments-api-7f9c4-prod", "payments-api-7f9c5-prod"):
        cluster.add(name, {"role": "payments", "zone": "eu-west-1a", "version": "2.4.1"})
    page = await serve().open()
    await wait_for_status(page, "payments-api-7f9c5-prod", "alive")
    parts = "[...document.querySelectorAll('.cell.name span')]"
    assert await page.evaluate(f"{parts}.every((part) => part.scrollWidth <= part.clientWidth)")


@pytest.mark.parametrize(
    "pattern",
    [
        "ip-10-20-30-4{}.ec2.internal",
        "prod-payments-db-0{}.fra1.example.com",
        "prod-payments-reconciliation-worker-0{}.eu-central-1.compute.internal",
    ],
)
@in_reactor
async def test_a_phone_shows_the_part_in_which_names_differ(
    serve: Serve, cluster: EmbeddedCluster, pattern: str
) -> None:
    names = [pattern.format(number) for number in (1, 2, 3)]
    for name in names:
        cluster.add(name)
    page = await serve().open(width=390, height=844)
    await wait_for_status(page, names[-1], "alive")

    for name in names:
        assert await page.evaluate(f"""{{
            const text = {row_of(name)}.querySelector(".name bdi").firstChild;
            const range = new Range();
            range.setStart(text, {pattern.index("{")});
            range.setEnd(text, {pattern.index("{") + 1});
            const digit = range.getBoundingClientRect();
            const cell = text.parentElement.closest(".cell").getBoundingClientRect();
            cell.left + 20 < digit.left && digit.right <= cell.right + 1;
        }}"""), name


@pytest.mark.parametrize("selector", ["#rows", "#feed", "#health-detail", "#details-name", "#map"])
@in_reactor
async def test_a_hebrew_name_with_a_latin_end_reads_from_right_to_left(
    serve: Serve, cluster: EmbeddedCluster, selector: str
) -> None:
    name = "שרת-12-xyz"
    cluster.add(name)
    queries = {"#details-name": f"?member={name}", "#map": "?view=map&q=xyz"}
    page = await serve().open(queries.get(selector, ""))
    await page.wait_for_text("#headline", "All 4 alive")
    cluster.fail(name)
    await page.wait_for_text(selector, name)

    first, digit, last = await page.wait_until(f"""(() => {{
        const texts = [...document.querySelectorAll("{selector}, {selector} :not(title)")]
            .flatMap((element) => [...element.childNodes]);
        const text = texts.find(({{ data }}) => data?.includes("{name}"));
        return [..."ש1z"].map((letter) => {{
            const range = new Range();
            range.setStart(text, text.data.indexOf(letter));
            range.setEnd(text, text.data.indexOf(letter) + 1);
            return range.getBoundingClientRect().left;
        }});
    }})()""")
    assert first > digit > last


@in_reactor
async def test_the_map_shows_a_single_member_and_names_with_bars(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    for number in range(30):
        cluster.add(f"eu|rack1|n{number}")
    page = await serve().open()
    await page.click("#view [data-view=map]")
    markers = "document.querySelectorAll('#map .marker').length"
    await page.wait_until(f"{markers} === 33")

    await page.fill("#search", "n29")
    await page.wait_until(f"{markers} === 2")  # with the center
    await page.wait_for_text("#map", "eu|rack1|n29")


@in_reactor
async def test_the_map_of_a_large_cluster_has_the_center_and_the_nearest_members(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    for number in range(400):
        cluster.add(f"far-{number}").latency = 0.1
    for number in range(20):
        cluster.add(f"near-{number}")
    page = await serve().open()
    await page.click("#view [data-view=map]")
    await page.wait_for_text("#map-text", "150 of 423 members")
    titles = "[...document.querySelectorAll('#map title')].map((title) => title.textContent)"
    await page.wait_until(f"{titles}.filter((title) => title.startsWith('near-')).length === 20")
    assert "n1, alive" in await page.evaluate(titles)


@in_reactor
async def test_the_map_of_a_large_cluster_rarely_asks_for_missing_coordinates(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    for number in range(1500):
        cluster.add(f"new-{number}")
    server = serve()
    server.routes[b"/coordinates"] = lambda request: []
    page = await server.open("?view=map")
    await page.wait_for_text("#headline", "1,503 alive")
    loads = """performance.getEntriesByType("resource")
        .filter(({ name }) => name.includes("coordinates")).length"""
    await page.wait_until(f"{loads} === 1")

    for seconds in (0, 5, 5, 0):
        await page.advance(seconds)
        await page.evaluate("dispatchEvent(new Event('resize'))")  # makes the page render
        await page.next_frame()
    assert len([url for url in page.requests if "coordinates" in url]) == 1

    await page.advance(30)
    await page.evaluate("dispatchEvent(new Event('resize'))")
    await page.wait_until(f"{loads} === 2")


@in_reactor
async def test_an_empty_list_says_why(serve: Serve, cluster: EmbeddedCluster) -> None:
    cluster.fail("n1")
    server = serve()
    page = await server.open("?member=gone&q=n3")
    await page.wait_for_text("#headline", "Agent unreachable")
    await page.wait_for_text("#no-members:not([hidden])", "No members are known yet")

    cluster.recover("n1")
    await page.wait_for_text("#details:not([hidden])", "This member is gone")
    await cluster.leave("n3")
    await page.wait_for_text("#no-members:not([hidden])", "Only members that have left")


@in_reactor
async def test_a_heading_does_not_contradict_rows_whose_order_is_held(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    cluster.fail("n3")
    page = await serve().open()
    await page.wait_for_text("#rows", "Failed · 1")

    cluster.recover("n3")
    while await page.evaluate(f"{row_of('n3')}.dataset.status") != "alive":
        await _press_escape(page)
        await page.next_frame()
    assert not await has_failed_section(page)
    await page.wait_for_text("#rows", "Order paused")


@in_reactor
async def test_a_double_click_sends_an_event_once(serve: Serve) -> None:
    page = await serve().open()
    await page.wait_for_text("#headline", "All 3 alive")

    await page.click("#send-event")
    await submit_dialog(page, name="deploy", payload="v2", token=TOKEN.decode(), clicks=2)
    await page.wait_for_text("#feed", "deploy v2")
    await page.wait_until("!document.querySelector('#action-dialog').open")
    assert sum(url.endswith("/event") for url in page.requests) == 1


@in_reactor
async def test_events_since_the_last_visit_are_shown(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    for number in range(40):
        cluster.add(f"c-{number}", {"role": "web", "zone": "c"})
        cluster.add(f"a-{number}", {"role": "web", "zone": "a"})
    server = serve()
    server.backdate_events(5 * 3600)
    page = await server.open()
    await page.wait_for_text("#headline", "All 83 alive")
    await server.serf.event("firewall", b"apply 8841")
    await page.wait_for_text("#feed", "apply 8841")
    for number in range(40):
        cluster.fail(f"c-{number}")
    await page.wait_for_text("#headline", "40 failed")

    last_visit_ms = (time.time() - 9 * 3600) * 1000
    script = f"localStorage.setItem('txserf seen /', {last_visit_ms})"
    await page.send("Page.addScriptToEvaluateOnNewDocument", source=script)
    await page.send("Page.reload")
    await page.wait_for_text("#shared-tag", "All 40 with zone=c for 5 h")
    await page.wait_for_text("#feed", "40 members failed, all 40 with zone=c")
    await page.wait_for_text("#feed", "New since you last looked, 9 h ago")
    await page.wait_for_text("#timeline", "firewall apply 8841")
    await page.fill("#search", "a-1")
    await page.click("#shared-tag button")
    await page.wait_for_text("#row-container", "Failed · 40")


@in_reactor
async def test_the_page_works_if_the_browser_blocks_its_storage(serve: Serve) -> None:
    page = await serve().open()
    script = """Object.defineProperty(window, "localStorage", {
        get() { throw new DOMException("Access is denied", "SecurityError"); },
    }); window.isBlocked = true;"""
    await page.send("Page.addScriptToEvaluateOnNewDocument", source=script)
    await page.send("Page.reload")
    await page.wait_until("window.isBlocked")
    await page.wait_for_text("#headline", "All 3 alive")

    await page.evaluate("""Object.defineProperty(document, "hidden", { value: true });
        dispatchEvent(new Event("visibilitychange"))""")
    assert page.errors == []


@in_reactor
async def test_a_lost_agent_keeps_the_last_known_members(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    page = await serve().open()
    await page.wait_for_text("#headline", "All 3 alive")

    cluster.fail("n1")
    await page.wait_for_text("#headline", "Agent unreachable")
    await wait_for_status(page, "n2", "alive")  # the last known members stay

    cluster.fail("n3")  # no event reports this

    cluster.recover("n1")
    await page.wait_for_text("#headline", "1 failed")
    await wait_for_status(page, "n3", "failed")
    await page.wait_for_text("#feed", "No contact for")


@in_reactor
async def test_the_details_say_when_they_are_out_of_date(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    server = serve()
    page = await server.open(width=390, height=844)
    await wait_for_status(page, "n2", "alive")
    await open_details(page, "n2")

    cluster.fail("n1")
    await page.wait_for_text("#details-status", "Last known: alive")
    await page.wait_for_text("#details-feed", "No known events")

    cluster.recover("n1")
    await page.wait_until("document.querySelector('#details-status').textContent === 'alive'")

    await server.stop_listening()
    await page.wait_for_text("#details-status", "Last known: alive")
    server.listen()


@in_reactor
async def test_the_details_follow_the_address_of_a_member(serve: Serve) -> None:
    server = serve()
    page = await server.open()
    await wait_for_status(page, "n2", "alive")
    await open_details(page, "n2")

    # Embedded agents keep their address, so these events are made up.
    for kind, port in (("update", 7001), ("join", 7002)):
        member = replace(server.monitor.view.members["n2"], port=port)
        server.monitor.history.record_event(MemberEvent(kind, (member,)))
        await page.wait_for_text("#details-facts", f":{port}")


@in_reactor
async def test_the_details_name_the_new_agent_after_a_failover(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    page = await serve(["n1", "n2"]).open()
    await wait_for_status(page, "n3", "alive")
    await open_details(page, "n3")
    await page.wait_for_text("#details-facts", "from n1")

    cluster.fail("n1")
    await page.wait_for_text("#details-facts", "from n2")


@in_reactor
async def test_an_isolated_agent_makes_members_unknown(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    page = await serve().open()
    await page.wait_for_text("#headline", "All 3 alive")

    cluster.partition(["n1"])
    await page.wait_for_text("#headline", "n1 reaches no other member")
    await wait_for_status(page, "n2", "unknown")
    await wait_for_status(page, "n3", "unknown")
    await page.wait_for_text("#feed", "n2 and n3 could not be reached by the agent")
    await page.wait_for_text("#chart-caption", "no known failures")

    cluster.heal()
    await page.wait_for_text("#headline", "All 3 alive")
    await page.wait_for_text("#feed", "n2 and n3 could not be reached by the agent")


@in_reactor
async def test_an_agent_that_has_not_joined_reaches_nobody(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    cluster.add("restarted", join=False)
    server = serve(["n1", "restarted"])
    page = await server.open()
    await page.wait_for_text("#headline", "All 3 alive")

    cluster.fail("n1")
    await page.wait_for_text("#headline", "restarted reaches no other member")
    await wait_for_status(page, "n2", "unknown")

    await server.serf.join([cluster.agents["n2"].bind])
    await wait_for_status(page, "n2", "alive")


@in_reactor
async def test_the_page_catches_up_after_losing_txserf(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    server = serve()
    page = await server.open()
    await page.wait_for_text("#headline", "All 3 alive")

    await server.stop_listening()
    await page.wait_for_text("#headline", "No response")
    cluster.add("web-1")
    server.listen()
    await page.wait_for_text("#headline", "All 4 alive")
    await page.wait_for_text("#feed", "web-1 joined")


@in_reactor
async def test_the_time_without_a_response_includes_a_sleep(serve: Serve) -> None:
    server = serve()
    page = await server.open()
    await page.wait_for_text("#headline", "All 3 alive")

    # No poll is pending when the lid closes, and the first one afterwards fails.
    await page.evaluate("""new Promise((resolve) => {
        window.fetch = async () => {
            window.fetch = () => Promise.reject();
            advanceClock(8 * 3_600_000);
            resolve();
            throw TypeError("no network");
        };
    })""")
    assert "for 8 h" in await page.wait_for_text("#health-detail", "From txserf since")


@in_reactor
async def test_a_restart_of_txserf_hides_no_event_and_invents_no_gap(serve: Serve) -> None:
    server = serve()
    page = await server.open()
    await page.wait_for_text("#headline", "All 3 alive")
    await server.serf.event("deploy", "v1")
    await page.wait_for_text("#feed", "deploy v1")

    await server.restart()
    await server.monitor.view.when_ready()
    await server.serf.event("deploy", "v2")
    server.listen()
    await page.advance(3)
    await page.wait_until("!document.querySelector('#feed').textContent.includes('v1')")
    await server.serf.event("deploy", "v3")
    feed = await page.wait_for_text("#feed", "deploy v3")
    assert "deploy v2" in feed
    assert "txserf started watching Earlier events are not known" in feed
    assert "No contact" not in feed


@in_reactor
async def test_only_a_lost_connection_is_drawn_as_a_time_without_contact(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    agent = cluster.add("late", join=False)
    server = serve(["late"])
    page = await server.open()
    await page.wait_for_text("#row-container", "late")

    await server.serf.join([cluster.agents["n1"].bind])
    await page.wait_for_text("#feed", "The agent joined a cluster")
    now = server.serf.clock.seconds()
    server.monitor.history.record_event(Gap(now - 30, now, "partition"))
    assert "No contact" not in await page.wait_for_text("#feed", "A partition or burst ended")
    await page.next_frame()
    assert await page.evaluate("document.querySelectorAll('rect.gap').length") == 0

    agent.drop_connections()
    await page.wait_for_text("#feed", "No contact for")
    await page.wait_until("document.querySelectorAll('rect.gap').length === 1")


@in_reactor
async def test_a_lost_tag_is_named_in_events_list_and_details_also_after_a_reload(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    agents = [cluster.add(name, {"http": "8080"}) for name in ("web2", "web3")]
    server = serve()
    live_page = await server.open()
    await live_page.wait_for_text("#headline", "All 5 alive")
    for agent in agents:
        async with Serf(agent.endpoint()) as serf:
            await serf.set_tags(delete=["http"])

    async def check(page: Page) -> None:
        await page.wait_for_text("#feed", "web2 and web3 lost http=8080")
        await page.wait_until(f"{row_of('web2')}.textContent.includes('lost http=8080')")
        await open_details(page, "web2")
        await page.wait_for_text("#details-status", "ago: lost http=8080")
        await page.wait_for_text("#details-feed", "web2 lost http=8080")

    await check(live_page)
    await check(await server.open())


@pytest.mark.parametrize(("address", "port"), [("192.0.2.9", 7946), ("192.0.2.2", 7000)])
@in_reactor
async def test_a_new_address_or_port_is_shown_as_a_join_also_after_a_reload(
    serve: Serve, monkeypatch: pytest.MonkeyPatch, address: str, port: int
) -> None:
    server = serve()
    live_page = await server.open()
    await live_page.wait_for_text("#headline", "All 3 alive")
    n1, _, n3 = await server.serf.members()
    moved = Member.new("n2", address=address, port=port)
    monkeypatch.setattr(server.serf, "members", lambda: succeed([n1, moved, n3]))

    async def check(page: Page) -> None:
        await page.wait_for_text("#feed", "n2 joined")
        await page.wait_until(f"{row_of('n2')}.textContent.includes('joined')")
        await open_details(page, "n2")
        await page.wait_for_text("#details-facts", f"{address}:{port}")

    await check(live_page)
    await check(await server.open())


@in_reactor
async def test_a_reaped_member_that_joins_is_back_and_keeps_its_story(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    agent = cluster.add("web2", {"http": "8080"})
    page = await serve().open()
    await page.wait_for_text("#headline", "All 4 alive")
    async with Serf(agent.endpoint()) as serf:
        await serf.set_tags(delete=["http"])
    await page.wait_for_text("#feed", "web2 lost http=8080")

    cluster.fail("web2")
    await page.wait_for_text("#feed", "web2 failed")
    async with Serf(cluster.endpoints()[0]) as serf:
        await serf.force_leave("web2", prune=True)
    await page.wait_for_text("#feed", "web2 removed")
    cluster.recover("web2")
    await page.wait_for_text("#feed", "web2 is back")
    await open_details(page, "web2")
    await page.wait_for_text("#details-feed", "web2 is back")
    rows = await event_rows(page, "#details-feed")
    assert (rows[0], rows[1], rows[-2]) == ("web2 lost http=8080", "web2 failed", "web2 removed")
    assert "lost http" not in await page.evaluate(f"{row_of('web2')}.textContent")


@pytest.mark.parametrize("width", [1280, 500])
@in_reactor
async def test_long_names_and_values_do_not_cut_off_a_change_in_the_list(
    serve: Serve, cluster: EmbeddedCluster, width: int
) -> None:
    name = "web-00001.eu-west.example.net"
    agent = cluster.add(name, {"role": "web" * 30, "git": "1" * 40})
    page = await serve().open(width=width)
    await page.wait_for_text("#headline", "All 4 alive")
    async with Serf(agent.endpoint()) as serf:
        await serf.set_tags({"git": "2"})

    await page.wait_for_text("#rows", "1 → 2")
    assert await page.evaluate(f"""{{
        const cell = {row_of(name)}.querySelector(".tags");
        cell.firstChild.getBoundingClientRect().right < cell.getBoundingClientRect().right;
    }}""")


@in_reactor
async def test_markup_from_the_cluster_stays_text(serve: Serve, cluster: EmbeddedCluster) -> None:
    server = serve()
    page = await server.open()
    elements = await page.evaluate("document.querySelectorAll('script, img').length")
    for name in (_SCRIPT, _IMAGE):
        tags = {"role": _IMAGE, _IMAGE: _SCRIPT}
        cluster.add(name, tags).handle_query(_IMAGE, lambda query: _SCRIPT)
    await wait_for_status(page, _SCRIPT, "alive")
    await page.wait_for_text("#tiles", _IMAGE)
    await page.wait_for_text("#feed", _SCRIPT)

    await page.click("#send-query")
    await submit_dialog(page, name=_IMAGE, payload=_SCRIPT, token=TOKEN.decode())
    await page.wait_for_text("#feed", f"{_SCRIPT} · 2")
    await server.serf.event(_IMAGE, _SCRIPT.encode())
    await page.wait_for_text("#timeline", _IMAGE[:20])

    await page.click("#view [data-view=map]")
    await page.wait_for_text("#map", _SCRIPT)

    await page.click("#view [data-view=list]")
    await open_details(page, _SCRIPT)
    await page.wait_for_text("#details-facts", _IMAGE)

    async with Serf(cluster.agents[_SCRIPT].endpoint()) as serf:
        await serf.set_tags(delete=[_IMAGE])
    for selector in ("#rows", "#feed", "#details-status"):
        await page.wait_for_text(selector, r'lost "\"><img')

    cluster.fail(_SCRIPT)
    await page.wait_for_text("#health-detail", _SCRIPT)
    assert await page.evaluate("document.querySelectorAll('script, img').length") == elements


@in_reactor
async def test_an_event_name_cannot_reverse_the_text_after_it(serve: Serve) -> None:
    server = serve()
    page = await server.open()
    await page.wait_for_text("#headline", "All 3 alive")

    await server.serf.event("deploy\u202e", b"v2")
    assert r"deploy\u202e v2" in await page.wait_for_text("#feed", "deploy")


@in_reactor
async def test_an_empty_name_does_not_open_the_details(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    cluster.add("")
    page = await serve().open()
    await page.wait_for_text("#headline", "All 4 alive")
    assert await page.evaluate("document.querySelector('#details').hidden")


@in_reactor
async def test_only_visible_rows_have_elements(serve: Serve, cluster: EmbeddedCluster) -> None:
    roles = ["db", "web"]
    for number in range(1000):
        cluster.add(f"node-{number:04}", {"role": roles[number % 2]})
    page = await serve().open()
    await page.wait_for_text("#headline", "All 1,003 alive")
    await wait_for_status(page, "n1", "alive")  # before that, there is nothing to scroll
    for top, name in ((1e9, "node-0999"), (0, "n1")):
        await page.evaluate(f"document.querySelector('#rows').scrollTop = {top}")
        await wait_for_status(page, name, "alive")
    assert await page.evaluate("document.querySelectorAll('#row-container .row').length") < 60
    await page.fill("#search", "role=web node-099")
    await page.wait_for_text("#statuses [data-status=alive]", "alive 5")
    await page.fill("#search", "no such member")
    await page.wait_until("!document.querySelector('#no-members').hidden")


@in_reactor
async def test_rows_do_not_move_under_the_pointer(serve: Serve, cluster: EmbeddedCluster) -> None:
    page = await serve().open()
    await wait_for_status(page, "n2", "alive")
    top = f"{row_of('n2')}.getBoundingClientRect().top"
    before = await page.evaluate(top)
    await page.send("Input.dispatchMouseEvent", type="mouseMoved", x=300, y=before + 5)

    cluster.fail("n3")
    await wait_for_status(page, "n3", "failed")
    assert await page.evaluate(top) == before
    await page.send("Input.dispatchMouseEvent", type="mouseMoved", x=300, y=5)
    await page.wait_until(f"{top} > {before}")  # the failed member has gone to the top


async def _move_the_mouse(page: Page) -> None:
    for x in (200, 210):
        await page.send("Input.dispatchMouseEvent", type="mouseMoved", x=x, y=600)


async def _turn_the_wheel(page: Page) -> None:
    await page.send(
        "Input.dispatchMouseEvent", type="mouseWheel", x=200, y=600, deltaX=0, deltaY=-100
    )


async def _touch(page: Page) -> None:
    await page.send(
        "Input.dispatchTouchEvent", type="touchStart", touchPoints=[{"x": 200, "y": 600}]
    )
    await page.send("Input.dispatchTouchEvent", type="touchCancel", touchPoints=[])


async def _scroll_the_list(page: Page) -> None:
    await page.evaluate("document.querySelector('#rows').scrollBy(0, 5)")


async def _scroll_the_page(page: Page) -> None:
    await page.evaluate("scrollBy(0, 5)")


async def _press_escape(page: Page) -> None:
    await page.evaluate("document.querySelector('#rows').focus({ preventScroll: true })")
    await page.press("Escape")


@pytest.mark.parametrize(
    ("use_the_list", "width"),
    [
        (_move_the_mouse, 1280),
        (_turn_the_wheel, 1280),
        (_scroll_the_list, 1280),
        (_press_escape, 1280),
        (_touch, 390),
        (_scroll_the_page, 390),
    ],
)
@in_reactor
async def test_the_order_holds_for_ten_seconds_after_the_last_input(
    serve: Serve,
    cluster: EmbeddedCluster,
    use_the_list: Callable[[Page], Awaitable[None]],
    width: int,
) -> None:
    for number in range(40):
        cluster.add(f"web-{number}")
    page = await serve().open(width=width, height=844)
    await wait_for_status(page, "n3", "alive")

    await use_the_list(page)
    await page.next_frame()
    cluster.fail("n3")
    await wait_for_status(page, "n3", "failed")
    for _ in range(2):
        await use_the_list(page)
        await page.next_frame()
        await page.advance(7)
        assert not await has_failed_section(page)

    await page.advance(3)
    assert await has_failed_section(page)


@in_reactor
async def test_a_growing_headline_does_not_hold_the_order(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    for number in range(40):
        cluster.add(f"web-{number}")
    page = await serve().open(width=390, height=844)
    await wait_for_status(page, "n3", "alive")
    await page.evaluate("scrollTo(0, 400)")
    await page.next_frame()
    await page.advance(5)

    await page.evaluate("document.querySelector('#headline').style.height = '200px'")
    await page.wait_until("scrollY > 400")
    cluster.fail("n3")
    await wait_for_status(page, "n3", "failed")
    await page.advance(5)
    assert await has_failed_section(page)


@in_reactor
async def test_a_new_filter_does_not_hold_the_order(serve: Serve, cluster: EmbeddedCluster) -> None:
    for number in range(40):
        cluster.add(f"web-{number}")
    page = await serve().open()
    await wait_for_status(page, "n3", "alive")
    await _scroll_the_list(page)
    await page.next_frame()
    await page.advance(10)

    await page.fill("#search", "web")  # this scrolls the list back to its top
    await page.wait_until("document.querySelector('#rows').scrollTop === 0")
    cluster.fail("web-0")
    await wait_for_status(page, "web-0", "failed")
    assert await has_failed_section(page)


@in_reactor
async def test_the_list_works_with_the_keyboard(serve: Serve) -> None:
    page = await serve().open()
    await wait_for_status(page, "n3", "alive")
    await page.press("Tab", "Enter")  # the first link skips to the list
    current_id = "document.querySelector('#rows').getAttribute('aria-activedescendant')"
    current = f"document.getElementById({current_id})"
    for key, name in (("ArrowDown", "n1"), ("End", "n3"), ("ArrowUp", "n2"), ("Home", "n1")):
        await page.press(key)
        await page.wait_until(
            f"{current}.querySelector('.name').textContent === {json.dumps(name)}"
        )
    await page.press("Enter")
    await page.wait_for_text("#details-name", "n1")
    await page.press("Escape")
    await page.wait_until(
        "document.querySelector('#details').hidden && document.activeElement.id === 'rows'"
    )


@in_reactor
async def test_a_held_key_changes_the_url_only_once(serve: Serve) -> None:
    page = await serve().open()
    await wait_for_status(page, "n1", "alive")
    await open_details(page, "n1")
    await page.evaluate("""{
        window.changes = 0;
        navigation.addEventListener("currententrychange", () => changes++);
        for (let count = 0; count < 101; count++) {
            const event = new KeyboardEvent("keydown", { key: "ArrowDown", repeat: count > 0 });
            document.querySelector("#rows").dispatchEvent(event);
        }
    }""")
    await page.wait_for_text("#details-name", "n3")
    await page.wait_until("location.search === '?member=n3'")
    assert await page.evaluate("changes") == 1


@in_reactor
async def test_back_returns_to_a_search_that_was_typed_just_before_a_click(serve: Serve) -> None:
    page = await serve().open()
    await wait_for_status(page, "n1", "alive")
    await page.evaluate("""{
        document.querySelector("#search").value = "n2";
        document.querySelector("#search").dispatchEvent(new Event("input"));
        document.querySelector(".chip[data-status=alive]").click();
        history.back();
    }""")
    await page.wait_until("location.search === '?q=n2'")


@in_reactor
async def test_the_answers_to_a_query_are_one_line(serve: Serve, cluster: EmbeddedCluster) -> None:
    for number, agent in enumerate(cluster.agents.values()):
        agent.handle_query("load", partial(_answer_load, number))
    page = await serve().open()
    await page.wait_for_text("#headline", "All 3 alive")

    await page.click("#send-query")
    await page.wait_for_text("#action-description", "Recipients: 3 live members.")
    await submit_dialog(page, name="load", token=TOKEN.decode())
    await page.wait_for_text("#feed", "load 3 asked, all answered")
    await page.wait_for_text("#feed", "0.2 · 1")
    assert await page.evaluate("document.querySelectorAll('#feed .entry.query').length") == 1


@in_reactor
async def test_a_query_reaches_only_what_the_search_has_found(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    for number in (1, 2, 3):
        cluster.agents[f"n{number}"].handle_query("load", partial(_answer_load, number))
    page = await serve().open()
    await page.wait_for_text("#headline", "All 3 alive")

    await page.fill("#search", "n2")
    await page.click("#send-query")
    await page.wait_for_text("#action-description", "Recipients: 1 live member, found by")
    await submit_dialog(page, name="load", token=TOKEN.decode())
    await page.wait_for_text("#feed", "load 1 asked")


@pytest.mark.parametrize(
    ("tag", "value", "expected"),
    [
        ("role", "", ["a", "b"]),
        ("role", "w.b|(", ["a", "b"]),
        ("role", "w\udcffb", ["a", "b"]),
        ("", "db", ["a", "b"]),
    ],
)
@in_reactor
async def test_a_query_from_a_tile_reaches_exactly_its_members(
    serve: Serve, cluster: EmbeddedCluster, tag: str, value: str, expected: list[str]
) -> None:
    for name in ("a", "b"):
        cluster.add(name, {tag: value})
    cluster.add("c", {tag: "web"})
    for agent in cluster.agents.values():
        agent.handle_query("load", lambda query: "ok")
    server = serve()
    page = await server.open()
    await page.wait_for_text("#headline", "All 6 alive")

    tiles = "[...document.querySelectorAll('.tile')]"
    shown = codec.readable(value)
    await page.evaluate(f"{tiles}.find((tile) => tile.dataset.value === {shown!r}).click()")
    await page.wait_for_text("#tag-filters", f"{tag}={shown}")
    await page.click("#send-query")
    await submit_dialog(page, name="load", token=TOKEN.decode())
    await page.wait_for_text("#feed", "all answered")
    (record,) = server.monitor.history.records
    assert sorted(record["answers"]["ok"]) == expected


@pytest.mark.parametrize(
    ("tile", "link", "count"),
    [(":not([data-value])", "?tag.drain=", 3), ("[data-value]", "?empty=drain", 2)],
)
@in_reactor
async def test_a_missing_tag_and_an_empty_one_have_their_own_tile_link_and_query(
    serve: Serve, cluster: EmbeddedCluster, tile: str, link: str, count: int
) -> None:
    for name in ("a", "b"):
        cluster.add(name, {"drain": ""})
    for agent in cluster.agents.values():
        agent.handle_query("load", lambda query: "ok")
    page = await serve().open()
    assert await page.wait_for_text("#tiles", "drain") == "drain= 2 0no drain 3 0"

    await page.click(f".tile{tile}")
    await page.wait_until(f"location.search === '{link}'")
    await page.evaluate("history.back()")
    await page.wait_for_text("#statuses", "alive 5")
    await page.evaluate("history.forward()")
    await page.wait_for_text("#statuses", f"alive {count}")
    await page.click("#send-query")
    await submit_dialog(page, name="load", token=TOKEN.decode())
    await page.wait_for_text("#feed", f"load {count} asked, all answered")


@in_reactor
async def test_no_query_is_sent_while_the_list_shows_only_failed_members(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    page = await serve().open()
    cluster.fail("n3")
    await wait_for_status(page, "n3", "failed")

    await page.click("#statuses [data-status=failed]")
    await page.click("#send-query")
    await page.wait_for_text("#action-description", "Recipients: 0 live members")
    assert await page.evaluate("document.querySelector('#action-submit').disabled")


@in_reactor
async def test_a_query_with_too_many_names_shows_its_error(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    for number in range(10):
        cluster.add(f"web-{number:0100}")
    page = await serve().open()
    await page.wait_for_text("#headline", "All 13 alive")

    await page.fill("#search", "web")
    await page.click("#send-query")
    await submit_dialog(page, name="load", token=TOKEN.decode())
    assert _MAY_HAVE_BEEN_SENT not in await wait_for_error(page, "exceeds limit")


@in_reactor
async def test_an_event_that_the_agent_refuses_was_not_sent(serve: Serve) -> None:
    server = serve()
    server.allow_console_errors()  # the browser logs the status 502
    page = await server.open()
    await page.wait_for_text("#headline", "All 3 alive")

    await page.click("#send-event")
    await submit_dialog(page, name="deploy", payload="x" * 1000, token=TOKEN.decode())
    assert _MAY_HAVE_BEEN_SENT not in await wait_for_error(page, "limit")


@in_reactor
async def test_enter_does_not_repeat_a_query_whose_agent_was_lost(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    received: Deferred[QueryEvent] = Deferred()
    cluster.agents["n2"].handle_query("restart", received.callback)
    page = await serve().open()
    await page.wait_for_text("#headline", "All 3 alive")

    await page.click("#send-query")
    await submit_dialog(page, name="restart", token=TOKEN.decode())
    await received
    cluster.fail("n1")
    assert _MAY_HAVE_BEEN_SENT in await wait_for_error(page, "lost the connection")
    assert await page.evaluate("document.activeElement.id") == "action-status"


@in_reactor
async def test_an_action_without_a_clear_response_may_have_been_sent(serve: Serve) -> None:
    page = await serve().open()
    await page.wait_for_text("#headline", "All 3 alive")

    broken_stream = "new ReadableStream({ pull: (stream) => stream.error() })"
    response_by_error = {
        "no answer": "Response.json({ error: 'no answer' }, { status: 504 })",
        "HTTP status 502": "new Response('<h1>Bad Gateway</h1>', { status: 502 })",
        "no network": "Promise.reject(TypeError('no network'))",
        "Failed to fetch": f"new Response({broken_stream})",
        "incomplete": "new Response(':')",
    }
    await page.click("#send-query")
    for error, response in response_by_error.items():
        await delay_next_action(page)
        await submit_dialog(page, name="restart", token=TOKEN.decode())
        await page.evaluate(f"respond({response})")
        assert _MAY_HAVE_BEEN_SENT in await wait_for_error(page, error)


@in_reactor
async def test_a_late_response_leaves_a_later_dialog_alone(serve: Serve) -> None:
    page = await serve().open()
    await wait_for_status(page, "n2", "alive")
    await open_details(page, "n2")

    for status in (200, 504):
        await delay_next_action(page)
        await page.click("#details-actions button")
        await submit_dialog(page, name="restart", token=TOKEN.decode())
        await page.click("#action-cancel")
        await page.click("#action-cancel")  # the first click only warns
        await page.click("#details-actions button")

        await page.evaluate(f"respond(Response.json({{ error: 'late' }}, {{ status: {status} }}))")
        await page.next_frame()
        assert await page.evaluate("document.querySelector('#action-dialog').open"), status
        assert await page.evaluate("document.querySelector('#action-status').value") == "", status
        await page.click("#action-cancel")


@in_reactor
async def test_a_reported_failure_is_shown_as_one(serve: Serve, cluster: EmbeddedCluster) -> None:
    cluster.agents["n2"].handle_query("deploy", lambda query: "txserf-error: <i>disk</i> full")
    for name in ("n1", "n3"):
        cluster.agents[name].handle_query("deploy", lambda query: "ok")
    page = await serve().open()
    await page.wait_for_text("#headline", "All 3 alive")

    await page.click("#send-query")
    await submit_dialog(page, name="deploy", token=TOKEN.decode())
    await page.wait_for_text("#feed", "deploy failed on n2; 3 asked, 2 answered")
    await page.wait_for_text("#feed .entry.failed", "Failed: <i>disk</i> full")


def _answer_load(number: int, query: QueryEvent) -> str:
    return f"0.{number}"


@in_reactor
async def test_force_leave_works_after_a_wrong_token(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    server = serve()
    page = await server.open()

    cluster.fail("n3")
    await wait_for_status(page, "n3", "failed")
    await open_details(page, "n3")
    await page.click("#details-actions button")
    await submit_dialog(page, token="wrong")
    assert _MAY_HAVE_BEEN_SENT not in await wait_for_error(page, "the token of --http-token-file")
    server.allow_console_errors()  # the browser logs the status 401
    await submit_dialog(page, token=TOKEN.decode())
    await page.wait_for_text("#headline", "All 2 alive")

    storage = "[{...localStorage}, {...sessionStorage}, document.cookie, location.href]"
    assert TOKEN.decode() not in await page.evaluate(f"JSON.stringify({storage})")


@in_reactor
async def test_a_token_from_another_keyboard_layout_can_be_corrected(serve: Serve) -> None:
    page = await serve().open()
    await page.wait_for_text("#headline", "All 3 alive")
    await page.click("#send-event")
    await submit_dialog(page, name="deploy", token="\N{CYRILLIC SMALL LETTER ZHE}")
    assert await page.evaluate("document.querySelector('#action-status').textContent") == ""
    await submit_dialog(page, token=TOKEN.decode())
    await page.wait_for_text("#feed", "deploy")


@in_reactor
async def test_the_open_footer_leaves_room_for_the_members(
    serve: Serve, cluster: EmbeddedCluster
) -> None:
    for number in range(30):
        cluster.add(f"web-{number}")
    page = await serve(cluster.agents).open()
    await page.wait_for_text("#service-line", "Live from agent")
    height = "document.querySelector('main').clientHeight"
    before = await page.evaluate(height)
    await page.click("#service-line")
    assert before / 2 < await page.evaluate(height) < before


@in_reactor
async def test_action_buttons_are_hidden_without_a_token_file(serve: Serve) -> None:
    page = await serve(token=None).open()
    await page.wait_for_text("#headline", "All 3 alive")
    assert await page.evaluate(
        "[...document.querySelectorAll('.action')].every((button) => button.hidden)"
    )


@in_reactor
async def test_nothing_is_wider_than_a_phone(serve: Serve, cluster: EmbeddedCluster) -> None:
    for letter in "abc":
        cluster.add(letter * 2000, {"role": "x" * 200})
    page = await serve().open(width=390, height=844)
    await page.wait_for_text("#headline", "All 6 alive")
    for letter in "abc":
        cluster.fail(letter * 2000)
    await page.wait_for_text("#shared-tag", "xxx")
    await page.click("#shared-tag button")
    assert await page.evaluate("document.querySelector('#overview').clientHeight") < 400
    for part in ("events", "members"):
        await page.click(f"[data-part={part}]")
        assert await page.evaluate("document.documentElement.scrollWidth") == 390, part


async def has_failed_section(page: Page) -> bool:
    return "Failed · " in await page.evaluate("document.querySelector('#rows').textContent")


async def title_icon_and_headline(page: Page) -> list[str]:
    return [
        await page.evaluate("document.title.split(' · ')[0]"),
        await page.evaluate("document.querySelector('link[rel=icon]').getAttribute('href')"),
        await page.evaluate("document.querySelector('#headline').textContent.trim()"),
    ]
