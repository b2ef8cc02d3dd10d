// The page header: verdict, statistics, filters and legend.
function fillHead() {
  const given = run.run, verdict = given.verdict ?? null;
  const badge = document.getElementById("verdict");
  badge.className = `verdict ${verdict ?? "unjudged"}`;
  badge.textContent = verdict ? `${said[verdict] ?? ""} ${verdict}` : "not judged";
  const small = [given.negative ? `negative control: ${given.negative}` : "", given.seed === undefined ? "" : `seed ${given.seed}`];
  const heading = document.getElementById("title");
  heading.append(given.workload ?? "history", make("small", {}, small.filter(Boolean).join(", ")));
  document.getElementById("facts").append(...figures().map((each) => make("span", {}, each)));
}

// Probes are counted apart, as in the findings, because many of them must fail during a fault.
function figures() {
  const workload = [0, 0, 0], probes = [0, 0, 0];
  for (let row = 0; row < run.count; row++) (isOfWorkload(row) ? workload : probes)[run.type[row]]++;
  const sum = ([ok, fail, info]) => ok + fail + info, shown = (number) => number.toLocaleString("en");
  const share = sum(workload) ? ` (${((100 * workload[INFO]) / sum(workload)).toFixed(1)} %)` : "";
  const list = [counted(sum(workload), "operation", "operations"), `${shown(workload[FAIL])} failed`, `${shown(workload[INFO])} unknown${share}`];
  if (sum(probes)) list.push(`plus ${counted(sum(probes), "probe", "probes")} (${shown(probes[FAIL])} failed, ${shown(probes[INFO])} unknown)`);
  list.push(clock(run.span, 1e5));
  if (run.count < run.total) list.unshift(`showing part of ${run.total.toLocaleString("en")} operations:`);
  if (run.run.concerns) list.unshift(`concerns ${run.run.concerns}`);
  if (run.run.stopped_ms != null) list.push("stopped early");
  if (run.faults.length) list.push(`${run.run.injected ?? run.faults.length} of ${counted(run.faults.length, "fault", "faults")} took effect`);
  if (run.leaders.length) list.push(counted(run.leaders.length - 1, "change of leader", "changes of leader"));
  if (run.run.outage_ms != null) list.push(`longest outage for clients ${duration(run.run.outage_ms * 1_000)}`);
  return list;
}

function fillTools() {
  const group = document.getElementById("outcomes");
  OUTCOMES.forEach((name, type) => {
    const button = make("button", { type: "button", "aria-pressed": "true" }, make("i", { class: `sign ${name}` }), OUTCOME_WORDS[type]);
    button.addEventListener("click", () => {
      filter.outcomes[type] = !filter.outcomes[type];
      button.setAttribute("aria-pressed", filter.outcomes[type]);
      filtered();
    });
    group.append(button);
  });
  for (const key of run.tables.key.slice(0, 500)) document.getElementById("keys").append(make("option", { value: key }));
  options("f", "all operations", run.tables.f.map((name, number) => [number, name]));
  options("process", "all processes", [...new Set(run.process)].sort((a, b) => a - b).map((number) => [number, `p${number}`]));
  const key = document.getElementById("key");
  key.addEventListener("input", () => {
    filter.key = key.value;
    filtered();
  });
  const lanes = document.getElementById("lanes");
  lanes.addEventListener("change", () => resize());
  document.getElementById("in").onclick = () => zoom(0.5);
  document.getElementById("out").onclick = () => zoom(2);
  document.getElementById("fit").onclick = fit;
  document.getElementById("help").onclick = () => document.getElementById("guide").showModal();
  document.getElementById("contradiction").onclick = firstContradiction;
  document.getElementById("contradiction").hidden = !run.findings.some((each) => rowsOf(each.contradiction).length);
}

function options(name, all, entries) {
  const select = document.getElementById(name);
  for (const [value, label] of [[-1, all], ...entries]) select.append(make("option", { value }, label));
  select.addEventListener("change", () => {
    filter[name] = Number(select.value);
    filtered();
  });
}

function fillLegend() {
  const legend = document.getElementById("legend");
  const present = new Set(run.faults.map((fault) => fault.family));
  const entries = [];
  for (const [name] of run.families) {
    if (present.has(name)) entries.push(make("span", {}, make("i", { class: "swatch", style: `background:${family[name]}` }), name === "other" ? "failed or skipped fault" : `${name} fault`));
  }
  if (run.cuts.length) entries.push(make("span", {}, make("i", { class: "swatch", style: `background:${family.partition};opacity:${2 * CUT_TINT}` }), "links certainly cut"));
  if (focus.order.length) entries.push(make("span", {}, make("i", { class: "sign dot" }), "longest valid order"));
  if (focus.contradicting.length) entries.push(make("span", {}, make("i", { class: "sign bad" }), "first contradiction"));
  if (run.leaders.length) entries.push(make("span", {}, "┊ change of leader"));
  legend.replaceChildren(...entries);
  legend.hidden = !entries.length;
}
