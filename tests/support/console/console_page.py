"""The console in a browser, and fixtures that share a browser among the tests of a module."""

import json
from itertools import count

import pytest

from tests.support.console import browser

BINARY = browser.find()
NEEDS_BROWSER = pytest.mark.skipif(
    BINARY is None, reason="no browser found (Debian: apt install chromium)"
)
OPENINGS = count()
ODD_KEYS = (
    b"odd/", b"odd//", b"odd/../up", b"odd/%2F", b"odd/ blank ", b"odd/a?b#c&d=e+f",
    b"odd/new\nline", b"odd/\xff\xfe", "odd/\u202edrow".encode(), b"odd/<script>ran = 1</script>",
    b"odd/<img src=x onerror='ran = 1'>",
)  # fmt: skip
DISCARD_DRAFTS = "try { sessionStorage.removeItem('kvraft-drafts') } catch {}"
"""A blank or sandboxed page has no storage."""


class Console:
    """The page of one node, as its reader uses it."""

    def __init__(self, page, cluster):
        self.page, self.node = page, cluster.nodes[0]

    def open(self, fragment, node=None):
        """Reload the page, because a change of the URL fragment alone causes no reload."""
        self.node = node or self.node
        self.page.tell(DISCARD_DRAFTS)
        self.page.visit(f"http://{self.node.http}/?{next(OPENINGS)}#{fragment}")

    def text(self, selector="#view"):
        return self.page.tell(f"document.querySelector({json.dumps(selector)})?.innerText") or ""

    def shows(self, *texts, selector="#view"):
        for text in texts:
            place = f"document.querySelector({json.dumps(selector)})"
            self.page.until(f"{place}?.innerText.includes({json.dumps(text)})")

    def click(self, text, within="body"):
        """Click the button or link with this text, once it is there."""
        find = (
            f"[...document.querySelectorAll({json.dumps(f'{within} :is(button, a)')})].find("
            f"(each) => !each.disabled && each.innerText.split(/\\n/)[0] === {json.dumps(text)})"
        )
        # Find and click in one evaluation, because the page can redraw between two.
        self.page.until(f"((found) => (found?.click(), !!found))({find})")

    def go(self, fragment):
        """Open another view without loading the page again."""
        self.page.tell(f"location.hash = {json.dumps(fragment)}")

    def fill(self, field_id, text):
        """Replace the text in a field, once it is there."""
        field = f"document.getElementById({json.dumps(field_id)})"
        self.page.until(f"!!{field}")
        self.page.tell(f"{field}.focus(); {field}.select()")
        self.page.write(text)

    def hide(self, hidden):
        """Tell the page that its tab is hidden, or seen again."""
        self.page.tell(
            f"Object.defineProperty(document, 'hidden', {{ value: {hidden}, configurable: true }});"
            "document.dispatchEvent(new Event('visibilitychange'))"
        )

    def edit(self, text):
        """Replace the value in the editor."""
        self.page.until("document.activeElement.tagName === 'TEXTAREA'")
        self.page.tell("document.activeElement.select()")
        self.page.write(text)


@pytest.fixture(scope="module")
def tab(tmp_path_factory):
    with browser.page(BINARY, tmp_path_factory.mktemp("profile")) as page:
        yield page


@pytest.fixture
def console(tab, cluster):
    """A console; nothing may be complained of or asked elsewhere."""
    tab.complaints.clear()
    tab.requests.clear()
    tab.size(1280, 800)
    yield Console(tab, cluster)
    tab.tell("0")  # what was said before this answer has been heard
    assert tab.complaints == [], tab.complaints
    ours = tuple(f"http://{node.http}/" for node in cluster.nodes)
    assert [url for url in tab.requests if not url.startswith(ours)] == []


def expect_complaint(console, text):
    """Browsers report each refused request, also one that was meant to be refused."""
    console.page.tell("0")
    found = [each for each in console.page.complaints if text in each]
    assert found
    for each in found:
        console.page.complaints.remove(each)


def script_errors(page):
    """Return the browser's complaints, except about failed requests and scripted clicks."""
    page.tell("0")
    expected = ("Failed to load resource", "never had a user gesture")
    return [each for each in page.complaints if not any(it in each for it in expected)]
