// The tooltip for the item under the pointer.
const tip = document.getElementById("tip");

function operationTip(row) {
  const key = keyOf(row), error = errorOf(row);
  const lines = [
    `${OUTCOME_WORDS[run.type[row]]}, ${where(row)}${key === filter.key ? `, key ${key}` : ""}`,
    `${clock(run.start[row], 100)}, ${took(row)}`,
  ];
  if (error) lines.push(error);
  if (focus.isContradicting.has(row)) lines.push("The first contradiction: no valid order explains this operation.");
  else if (focus.place.has(row)) lines.push(`Position ${focus.place.get(row)} in the longest valid order.`);
  return [summary(row), lines, OUTCOMES[run.type[row]]];
}

function faultTip(fault) {
  const healed = fault.end === null ? "no heal recorded" : `healed after ${duration(fault.end - fault.start)}`;
  const details = [fault.detail, fault.nodes.length ? `affected ${fault.nodes.join(", ")}` : ""].filter(Boolean);
  return [fault.name, [...details, `${clock(fault.start, 1_000)}, ${healed}`], null];
}

function leaderTip(leader) {
  const term = leader.term === null ? "" : ` term ${leader.term}`;
  return [`${leader.node} leads${term}`, [`from ${clock(leader.start, 1_000)} for ${duration(leader.end - leader.start)}`], null];
}

function hover(x, y, pointer = "mouse") {
  const inside = x >= view.gutter && y > AXIS;
  const row = inside ? rowAt(x, y + view.scroll) : -1;
  const fault = inside && row < 0 ? faultAt(x, y + view.scroll) : null;
  const leader = inside && row < 0 && !fault ? leaderAt(x, y + view.scroll) : null;
  state.hover = row;
  state.pointer = inside && pointer === "mouse" ? x : null;
  changed();
  if (row >= 0) fillTip(operationTip(row), x, y);
  else if (fault) fillTip(faultTip(fault), x, y);
  else if (leader) fillTip(leaderTip(leader), x, y);
  else hideTip();
}

function fillTip([heading, lines, sign], x, y) {
  tip.replaceChildren(
    make("strong", {}, sign ? make("i", { class: `sign ${sign}` }) : "", heading),
    ...lines.map((line) => make("p", {}, line)),
  );
  tip.hidden = false;
  const top = scroller.offsetTop + y, room = scroller.offsetTop + scroller.clientHeight;
  const left = Math.min(Math.max(x + 14, 8), view.width - tip.offsetWidth - 8);
  const below = top + 18 + tip.offsetHeight < room + 40;
  tip.style.left = `${Math.max(8, left)}px`;
  tip.style.top = `${below ? top + 18 : top - tip.offsetHeight - 14}px`;
}

const hideTip = () => (tip.hidden = true);
