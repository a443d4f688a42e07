"""Drives the web console in Chromium. Screenshots go into $SCREENSHOTS if it is set."""

import csv
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from commands import CHAOS
from playwright.sync_api import Browser, Locator, Page, ViewportSize, expect, sync_playwright

AXE = CHAOS.parent / "agent/console/web/node_modules/axe-core/axe.min.js"
FLAGS = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update", "--disable-sync"]
WIDE, NARROW = ViewportSize(width=1280, height=860), ViewportSize(width=390, height=800)
PATIENCE_MS = 120_000
TARGET = "Recovery target (UTC)"


@contextmanager
def chromium(*flags: str) -> Iterator[Browser]:
    program = shutil.which("chromium")
    assert program and AXE.exists(), "install Chromium, and run `make console`"
    expect.set_options(timeout=PATIENCE_MS)
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=program, args=[*FLAGS, *flags])


@contextmanager
def open_page(browser: Browser, url: str) -> Iterator[Page]:
    """Fails at the end if a script threw or violated the CSP."""
    # Any use of local time would show in this zone.
    with browser.new_context(viewport=WIDE, timezone_id="Asia/Kathmandu", ignore_https_errors=True) as context:
        context.set_default_timeout(PATIENCE_MS)
        page, errors = context.new_page(), []
        page.on("pageerror", lambda error: errors.append(error))
        page.add_init_script("addEventListener('securitypolicyviolation', e => { throw Error('CSP: ' + e.violatedDirective) })")
        page.goto(url)
        yield page
        assert not errors


def watch_status(page: Page) -> Callable[[], float]:
    """The result tells when the status or the primary first changed. A quick failover ends between two of the page's polls."""
    # Playwright's own polling would add up to a second.
    page.evaluate("""() => {
        const find = selector => document.querySelector(selector)
        const shown = () => find('header [role=status]')?.textContent + find('article.member')?.ariaLabel
        const before = shown()
        new MutationObserver(() => shown() != before && (window.changedAt ??= Date.now()))
            .observe(document.body, {subtree: true, childList: true, characterData: true})
    }""")
    return lambda: page.evaluate("changedAt") / 1000


def button(scope: Page | Locator, name: str) -> Locator:
    return scope.get_by_role("button", name=name, exact=True)


def heading(page: Page, name: str) -> Locator:
    return page.get_by_role("heading", name=name, exact=True)


def card(page: Page, name: str) -> Locator:
    return page.get_by_role("region", name=name, exact=True)


def visit(page: Page, name: str) -> None:
    page.get_by_role("link", name=name, exact=True).click()
    expect(heading(page, name)).to_be_visible()
    expect(page.get_by_text("Loading…")).to_have_count(0)


def log_in(page: Page, token: str) -> None:
    page.get_by_label("token").fill(token)
    page.keyboard.press("Enter")


def confirm(page: Page, action: str, name: str = "shop") -> None:
    dialog = page.get_by_role("dialog", name=action)
    dialog.get_by_label("To confirm, type").fill(name[:-1])
    expect(button(dialog, action)).to_be_disabled()
    page.keyboard.type(name[-1] + "\n")
    expect(dialog).to_be_hidden()


def download(page: Page, name: str) -> list[dict[str, str]]:
    with page.expect_download() as started:
        button(page, name).click()
    return list(csv.DictReader(started.value.path().read_text().splitlines()))


def screenshot(page: Page, name: str) -> None:
    if directory := os.environ.get("SCREENSHOTS"):
        # Hiding the caret would inject a style, against the CSP.
        page.screenshot(path=Path(directory, f"{name}.png"), full_page=True, caret="initial")


def check_screen(page: Page, name: str) -> None:
    """It is accessible in both themes, and fits a phone."""
    if not page.evaluate("'axe' in window"):
        page.evaluate(AXE.read_text())
    for theme in ("dark", "light"):
        page.emulate_media(color_scheme=theme)
        screenshot(page, f"{name}-{theme}")
        found = page.evaluate("axe.run({preload: false, resultTypes: ['violations']}).then(result => result.violations)")
        assert not found, [(theme, node["html"], node["failureSummary"]) for each in found for node in each["nodes"]]
    page.set_viewport_size(NARROW)
    screenshot(page, f"{name}-narrow")
    assert page.evaluate("document.documentElement.scrollWidth") <= NARROW["width"]
    page.set_viewport_size(WIDE)
