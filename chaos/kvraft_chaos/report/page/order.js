// Converts the longest valid order of a finding to increasing linearization points. Each point lies
// between its operation's request and response, and before the time limit if possible.
function pointsOf(rows, limit) {
  const earliest = [], latest = [];
  let bound = 0;
  for (let at = 0; at < rows.length; at++) {
    bound = Math.max(bound, run.start[rows[at]]);
    earliest[at] = bound;
  }
  bound = run.span;
  for (let at = rows.length - 1; at >= 0; at--) {
    if (run.type[rows[at]] !== INFO) bound = Math.min(bound, run.end[rows[at]]);
    latest[at] = Math.max(earliest[at], Math.min(bound, limit));
  }
  const points = [];
  for (let at = 0, before = 0, first = 0, last = 0; at < rows.length; at++) {
    // spread operations with the same bounds evenly between those bounds
    if (!at || !same(earliest, latest, at - 1, at)) [first, last] = [at, at];
    while (last + 1 < rows.length && same(earliest, latest, last + 1, at)) last++;
    const share = (at - first + 1) / (last - first + 2);
    before = Math.max(before, earliest[at] + Math.max(0, latest[at] - earliest[at]) * share);
    points.push(before);
  }
  return points;
}

function same(earliest, latest, a, b) {
  return earliest[a] === earliest[b] && latest[a] === latest[b];
}

// The highlighted finding. Only one finding is highlighted at a time.
const focus = { finding: -1, contradicting: [], isContradicting: new Set(), order: [], points: [], place: new Map() };

function focusOn(number) {
  const finding = run.findings[number];
  focus.finding = finding ? number : -1;
  focus.contradicting = finding ? rowsOf(finding.contradiction) : [];
  focus.isContradicting = new Set(focus.contradicting);
  focus.order = finding ? rowsOf(finding.prefix) : [];
  focus.points = pointsOf(focus.order, Math.min(run.span, ...focus.contradicting.map((row) => run.end[row])));
  focus.place = new Map(focus.order.map((row, at) => [row, at + 1]));
}
