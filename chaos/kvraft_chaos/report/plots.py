"""Draws latency.svg and rate.svg, which plot latency and throughput with the faults marked."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import filterfalse
from xml.etree import ElementTree as ET

from kvraft_chaos.checkers.probes import is_probe
from kvraft_chaos.history.run_directory import RunDirectory
from kvraft_chaos.report.evidence import FAMILIES, Evidence, FaultPeriod, read
from kvraft_chaos.report.timeline import TYPES, Pair, paired

# -- SVG pictures for light and dark pages
# Each picture has its own background and both a light and a dark palette. It therefore stays
# readable if the page's theme differs from the browser's, as it can on GitHub.


WIDTH, HEIGHT = 880, 330
FONT = "system-ui, -apple-system, 'Segoe UI', Roboto, Helvetica, Arial, sans-serif"
COLOURS = {
    "edge": ("#dfdfdb", "#2b2f34"),
    # the background colour must come after `edge` to override its `fill:none`
    "ground": ("#ffffff", "#17191c"),
    "ink": ("#1b1d20", "#e9eaeb"),
    "soft": ("#5d636b", "#a4abb3"),
    "line": ("#e9e9e6", "#282c31"),
    "ok": ("#3b78b8", "#5f9fdc"),
    "fail": ("#858b93", "#8b929b"),
    "info": ("#e0951a", "#f0a93a"),
    **FAMILIES,
}


def _rules(which: int) -> str:
    return "".join(
        f".{name}{{fill:{pair[which]}}}.{name}-line{{stroke:{pair[which]};fill:none}}"
        for name, pair in COLOURS.items()
    )


STYLE = (
    f"text{{font:12px {FONT};font-variant-numeric:tabular-nums}}.title{{font-size:14px;"
    f"font-weight:600}}.small{{font-size:11px}}{_rules(0)}"
    f"@media(prefers-color-scheme:dark){{{_rules(1)}}}"
)


class Drawing:
    """An SVG picture. Elements are drawn in the order in which they are added."""

    def __init__(self, title: str, description: str) -> None:
        self.root = ET.Element(
            "svg",
            xmlns="http://www.w3.org/2000/svg",
            width=str(WIDTH),
            role="img",
        )
        self.add("title").text = _legal(title)
        self.add("desc").text = _legal(description)
        self.add("style").text = STYLE
        self.rect(0.5, 0.5, WIDTH - 1, HEIGHT - 1, kind="ground edge-line", rx="8")
        self._ground = self.root[-1]
        self.grow(0)
        self.text(20, 27, title, kind="ink title")

    def grow(self, more: int) -> None:
        """Set the height of the picture to the default plus `more` pixels."""
        height = HEIGHT + more
        self.root.set("viewBox", f"0 0 {WIDTH} {height}")
        self.root.set("height", str(height))
        self._ground.set("height", str(height - 1))

    def add(self, tag: str, **attributes: str) -> ET.Element:
        named = {name.replace("_", "-"): _legal(each) for name, each in attributes.items()}
        return ET.SubElement(self.root, tag, named)

    def rect(
        self, x: float, y: float, width: float, height: float, *, kind: str, **more: str
    ) -> None:
        at = {"x": _short(x), "y": _short(y), "width": _short(width), "height": _short(height)}
        self.add("rect", **at, **{"class": kind}, **more)

    def line(self, x1: float, y1: float, x2: float, y2: float, *, kind: str, **more: str) -> None:
        self.path(f"M{_short(x1)} {_short(y1)}L{_short(x2)} {_short(y2)}", kind=kind, **more)

    def path(self, d: str, *, kind: str, **more: str) -> None:
        self.add("path", d=d, **{"class": kind}, **more)

    def text(self, x: float, y: float, words: str, *, kind: str = "soft", **more: str) -> None:
        element = self.add("text", x=_short(x), y=_short(y), **{"class": kind}, **more)
        element.text = _legal(words)

    def written(self) -> str:
        return ET.tostring(self.root, encoding="unicode") + "\n"


def points(places: list[tuple[float, float]]) -> str:
    """Return SVG path data for dots, drawn as zero-length lines with round caps."""
    return "".join(f"M{_short(x)} {_short(y)}h0" for x, y in places)


def polyline(places: list[tuple[float, float]]) -> str:
    return "M" + "L".join(f"{_short(x)} {_short(y)}" for x, y in places)


def _short(number: float) -> str:
    return f"{number:.1f}".removesuffix(".0")


def _legal(text: str) -> str:
    """Replace the characters that XML forbids: control characters and lone surrogates."""
    return "".join(
        each if each >= " " and not "\ud800" <= each <= "\udfff" and each < "\ufffe" else "\ufffd"
        for each in text
    )


# -- Parts of both plots: time axis, bands for faults, and changes of leader


LEFT, RIGHT, BOTTOM = 62, WIDTH - 20, HEIGHT - 34
BAND_ROW = 15
BANDS_TOP = 44
BAND_ROWS = 4
"""Number of rows of fault bars that fit above a plot of default height. More rows make the picture
taller.
"""
LABEL_MIN = 26.0
LETTER = 6.1
"""Approximate width in pixels of a letter in an 11 px font, used to fit labels."""
TERM_ROOM = 44.0


@dataclass(frozen=True, slots=True)
class Frame:
    """The position of the plot, and the scale of its time axis."""

    evidence: Evidence
    top: float
    bottom: float

    @property
    def seconds(self) -> float:
        return max((self.evidence.end_ns - self.evidence.start_ns) / 1e9, 1e-3)

    def x(self, time_ns: float) -> float:
        share = (time_ns - self.evidence.start_ns) / 1e9 / self.seconds
        return LEFT + share * (RIGHT - LEFT)


def framed(drawing: Drawing, evidence: Evidence) -> Frame:
    """Draw the time axis and the shaded fault periods, and return the position of the plot area."""
    rows = stacked(evidence.fault_periods(), evidence.end_ns)
    top = (
        BANDS_TOP
        + (len(rows) * BAND_ROW + 6 if rows else 2)
        + (16 if evidence.leaderships() else 0)
    )
    grown = max(0, len(rows) - BAND_ROWS) * BAND_ROW
    drawing.grow(grown)
    frame = Frame(evidence, top, BOTTOM + grown)
    # Keep the shading faint, so that the plot stays readable where several faults overlap.
    tint = min(0.1, 0.4 / max(1, len(rows)))
    for number, row in enumerate(rows):
        for fault in row:
            _band(drawing, frame, fault, BANDS_TOP + number * BAND_ROW, tint)
    _axis(drawing, frame)
    return frame


def stacked(faults: Sequence[FaultPeriod], end_ns: int) -> list[list[FaultPeriod]]:
    """Arrange fault periods in rows, so that the periods within a row do not overlap."""
    rows: list[list[FaultPeriod]] = []
    for fault in faults:
        free = (row for row in rows if (row[-1].end_ns or end_ns) <= fault.start_ns)
        row = next(free, None)
        if row is None:
            rows.append(row := [])
        row.append(fault)
    return rows


def _band(drawing: Drawing, frame: Frame, fault: FaultPeriod, y: float, tint: float) -> None:
    left = frame.x(fault.start_ns)
    right = frame.x(fault.end_ns or frame.evidence.end_ns)
    width = max(right - left, 1.5)
    drawing.rect(left, y, width, frame.bottom - y, kind=fault.family, opacity=f"{tint:.2g}")
    drawing.rect(left, y, width, BAND_ROW - 3, kind=fault.family, rx="2")
    fits = int((width - 8) / LETTER)
    if width > LABEL_MIN and fits >= min(3, len(fault.name)):
        words = fault.name if len(fault.name) <= fits else fault.name[: fits - 1] + "…"
        drawing.text(left + 4, y + 9.5, words, kind="ground small")


def mark_leaders(drawing: Drawing, frame: Frame) -> None:
    """Draw a dashed line at each change of leader, with a label if there is room."""
    free = 0.0
    for leadership in frame.evidence.leaderships():
        x = frame.x(leadership.start_ns)
        drawing.line(x, frame.top - 6, x, frame.bottom, kind="ink-line", opacity="0.55",
                     stroke_dasharray="3 3")  # fmt: skip
        if x >= free and x < RIGHT - TERM_ROOM / 2:
            words = f"{leadership.node} leads"
            drawing.text(x + 3, frame.top - 1, words, kind="soft small")
            free = x + max(TERM_ROOM, len(words) * LETTER + 8)


def _axis(drawing: Drawing, frame: Frame) -> None:
    step = nice_step(frame.seconds, 10)
    for number in range(int(frame.seconds / step + 1e-9) + 1):
        second = number * step
        x = LEFT + second / frame.seconds * (RIGHT - LEFT)
        drawing.line(x, frame.bottom, x, frame.bottom + 4, kind="soft-line")
        anchor = "end" if x > RIGHT - 10 else "middle"
        drawing.text(x, frame.bottom + 18, f"{second:g} s", text_anchor=anchor)
    drawing.line(LEFT, frame.bottom, RIGHT, frame.bottom, kind="soft-line")


def nice_step(span: float, most: int) -> float:
    """Return a round tick spacing that divides an axis of length `span` into at most `most` parts.

    The spacing is 1, 2 or 5 times a power of ten.
    """
    rough = span / most
    power = 10.0 ** math.floor(math.log10(rough))
    return next(each * power for each in (1, 2, 5, 10) if each * power >= rough * (1 - 1e-9))


def legend(drawing: Drawing, entries: Sequence[tuple[str, str]]) -> None:
    """Draw a legend to the right of the title. Each entry is a CSS colour class and a label."""
    x = float(RIGHT)
    for kind, word in reversed(entries):
        x -= len(word) * 6.4
        drawing.text(x, 27, word)
        x -= 16
        if kind.endswith("-line"):
            drawing.line(x, 23, x + 11, 23, kind=kind, stroke_width="2",
                         **({"stroke_dasharray": "2 2"} if kind == "ink-line" else {}))  # fmt: skip
        else:
            drawing.rect(x + 1, 18, 9, 9, kind=kind, rx="2")
        x -= 16


OUTCOMES = (("ok", "ok"), ("fail", "failed"), ("info", "unknown"))
GRAIN = 1.5
"""Grid size in pixels for the latency plot. Dots in the same grid cell are merged, which limits the
file size.
"""
MANY_DOTS = 500
"""If the latency plot has more dots than this for successful operations, they are drawn smaller."""
WINDOWS = 80
"""Number of time windows into which a run is divided to compute latency percentiles."""
WINDOW_MIN = 12
"""Minimum number of responses in a time window for its percentiles to be drawn."""
BINS_MAX = 200
LATENCY_MIN_MS, LATENCY_MAX_MS = 0.1, 100_000.0


def write_plots(directory: RunDirectory) -> None:
    """Write latency.svg and rate.svg. Raise HistoryError if a file of the run is malformed."""
    evidence = read(directory)
    directory.latency.write_text(latency(evidence), encoding="utf-8")
    directory.rate.write_text(rate(evidence), encoding="utf-8")


def latency(evidence: Evidence) -> str:
    """Plot each operation's latency on a logarithmic scale, with the median and 99th percentile."""
    drawing = Drawing("Latency", _described(evidence))
    frame = framed(drawing, evidence)
    ended = [
        pair
        for pair in paired(filterfalse(is_probe, evidence.events))
        if pair.completion is not None
    ]
    low, high = _decades([_millis(pair) for pair in ended])

    def y(millis: float) -> float:
        share = (math.log10(min(max(millis, low), high)) - math.log10(low)) / math.log10(high / low)
        return frame.bottom - share * (frame.bottom - frame.top - 8)

    for decade in range(round(math.log10(low)), round(math.log10(high)) + 1):
        _grid(drawing, y(10.0**decade), _duration(10.0**decade))
    for kind, _word in OUTCOMES:
        dots = {
            (round(frame.x(_end(pair)) / GRAIN), round(y(_millis(pair)) / GRAIN))
            for pair in ended
            if pair.type == kind
        }
        drawing.path(
            points([(x * GRAIN, each * GRAIN) for x, each in sorted(dots)]), kind=f"{kind}-line",
            stroke_width="2.4" if kind == "ok" and len(dots) > MANY_DOTS else "4",
            stroke_linecap="round", opacity="0.6" if kind == "ok" else "0.9",
        )  # fmt: skip
    for share, dashes in ((0.5, "none"), (0.99, "5 3")):
        for stretch in _percentiles(frame, [pair for pair in ended if pair.type == "ok"], share):
            places = [(x, y(millis)) for x, millis in stretch]
            drawing.path(polyline(places), kind="ground-line", stroke_width="4", opacity="0.8")
            drawing.path(polyline(places), kind="ink-line", stroke_width="1.6",
                         stroke_dasharray=dashes, stroke_linejoin="round")  # fmt: skip
    mark_leaders(drawing, frame)
    legend(drawing, [*OUTCOMES, ("soft-line", "median"), ("ink-line", "99 %")])
    return drawing.written()


def rate(evidence: Evidence) -> str:
    """Plot the completed operations per second, stacked by outcome."""
    drawing = Drawing("Operations per second", _described(evidence))
    frame = framed(drawing, evidence)
    step = max(nice_step(frame.seconds, BINS_MAX), 0.1)
    bins = [dict.fromkeys(TYPES, 0) for _ in range(math.ceil(frame.seconds / step))]
    for pair in paired(filterfalse(is_probe, evidence.events)):
        if pair.completion is not None:
            at = (_end(pair) - evidence.start_ns) / 1e9 / step
            bins[min(int(at), len(bins) - 1)][pair.type] += 1
    most = max((sum(each.values()) for each in bins), default=0) / step or 1.0
    tick = nice_step(most, 5)
    top = math.ceil(most / tick) * tick
    scale = (frame.bottom - frame.top - 8) / top
    for number in range(round(top / tick) + 1):
        _grid(drawing, frame.bottom - number * tick * scale, f"{number * tick:g}")
    below = [0.0] * len(bins)
    for kind, _word in OUTCOMES:
        above = [base + each[kind] / step for base, each in zip(below, bins, strict=True)]
        drawing.path(_steps(frame, step, below, above, scale), kind=kind)
        below = above
    mark_leaders(drawing, frame)
    legend(drawing, OUTCOMES)
    return drawing.written()


def _steps(
    frame: Frame, step: float, below: Sequence[float], above: Sequence[float], scale: float
) -> str:
    """Return SVG path data for the area between two step functions."""
    width = step / frame.seconds * (RIGHT - LEFT)

    def stairs(levels: Sequence[float]) -> list[tuple[float, float]]:
        return [
            (min(LEFT + (at + side) * width, RIGHT), frame.bottom - level * scale)
            for at, level in enumerate(levels)
            for side in (0, 1)
        ]

    return polyline([*stairs(above), *reversed(stairs(below))]) + "Z" if above else ""


def _percentiles(
    frame: Frame, pairs: Sequence[Pair], share: float
) -> list[list[tuple[float, float]]]:
    """Return the line segments that plot a latency percentile over time.

    Each point is (x, milliseconds). Time windows with too few responses leave a gap in the line.
    """
    windows: dict[int, list[float]] = {}
    for pair in pairs:
        at = int((frame.x(_end(pair)) - LEFT) / (RIGHT - LEFT) * WINDOWS)
        windows.setdefault(min(at, WINDOWS - 1), []).append(_millis(pair))
    lines: list[list[tuple[float, float]]] = [[]]
    for at in range(WINDOWS):
        values = sorted(windows.get(at, ()))
        if len(values) >= WINDOW_MIN:
            x = LEFT + (at + 0.5) / WINDOWS * (RIGHT - LEFT)
            lines[-1].append((x, values[min(len(values) - 1, int(share * len(values)))]))
        elif lines[-1]:
            lines.append([])
    return [line for line in lines if len(line) > 1]


def _decades(millis: Sequence[float]) -> tuple[float, float]:
    """Return the bounds of the logarithmic latency axis: powers of ten at least 100 times apart."""
    low = max(min(millis, default=1.0), LATENCY_MIN_MS)
    high = min(max(millis, default=100.0), LATENCY_MAX_MS)
    first = math.floor(math.log10(low))
    return 10.0**first, 10.0 ** max(math.ceil(math.log10(max(high, low))), first + 2)


def _grid(drawing: Drawing, y: float, label: str) -> None:
    drawing.line(LEFT, y, RIGHT, y, kind="line-line")
    drawing.text(LEFT - 8, y + 4, label, text_anchor="end")


def _millis(pair: Pair) -> float:
    return (_end(pair) - pair.invoke.time_ns) / 1e6


def _end(pair: Pair) -> int:
    return (pair.completion or pair.invoke).time_ns


def _duration(millis: float) -> str:
    return f"{millis:g} ms" if millis < 1_000 else f"{millis / 1_000:g} s"


def _described(evidence: Evidence) -> str:
    faults = ", ".join(fault.name for fault in evidence.fault_periods()) or "none"
    return f"Verdict: {evidence.verdict.get('verdict', 'not judged')}. Faults: {faults}."
