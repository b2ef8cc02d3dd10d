// The vertical layout: faults, then nodes, then the workload's processes, then the probes.
const AXIS = 30, FAULT_ROW = 20, NODE_ROW = 22, GAP = 12;
const LANE_MIN = 20, LANE_MAX = 38;
// For each row, the latest end of that row and of the earlier rows in its lane.
const latestEnd = new Float64Array(run.count);

// After an unknown outcome, a client continues under a new process number. In the packed layout,
// these successive processes share a lane, so each lane shows one client. The concurrent calls
// of a node's sweeps share one lane too.
function processLanes(packed) {
  const processes = new Map();
  for (let row = 0; row < run.count; row++) {
    const number = run.process[row];
    if (!processes.has(number)) processes.set(number, { number, rows: [], from: run.start[row], probe: probeOf(row) });
    const process = processes.get(number);
    process.rows.push(row);
    process.to = run.end[row];
  }
  const lanes = [];
  for (const process of processes.values()) {
    let lane = null;
    if (packed) {
      for (const each of lanes) {
        const fits = each.to <= process.from || isSweep(process.rows[0]);
        if (each.probe === process.probe && fits && (lane === null || each.to > lane.to)) lane = each;
      }
    }
    if (lane === null) {
      lane = { processes: [], rows: [], to: 0, probe: process.probe };
      lanes.push(lane);
    }
    lane.processes.push(process.number);
    for (const row of process.rows) lane.rows.push(row);
    lane.to = process.to;
  }
  lanes.sort((a, b) => a.probe.localeCompare(b.probe) || a.processes[0] - b.processes[0]);
  for (const lane of lanes) {
    lane.rows.sort((a, b) => a - b);
    lane.unknown = lane.rows.filter((row) => run.type[row] === INFO);
    let latest = 0;
    for (const row of lane.rows) latestEnd[row] = latest = Math.max(latest, run.end[row]);
  }
  return lanes;
}

// Overlapping faults are drawn in separate rows.
function faultRows() {
  const rows = [];
  for (const fault of run.faults) {
    const end = fault.end ?? run.span;
    let row = rows.find((each) => each.to <= fault.start);
    if (!row) rows.push((row = { faults: [], to: 0 }));
    row.faults.push({ ...fault, stop: end });
    row.to = end;
  }
  return rows;
}

function nodeRows() {
  const names = new Set(run.leaders.map((leader) => leader.node));
  for (const fault of run.faults) for (const name of fault.nodes) names.add(name);
  if (names.size) for (const name of run.tables.node) names.add(name);
  return [...names].sort().map((node) => ({
    node,
    leaders: run.leaders.filter((leader) => leader.node === node),
    faults: run.faults.filter((fault) => fault.nodes.includes(node)),
  }));
}

// The opacity of a fault's background band: low enough to keep operations readable where bands overlap.
const tint = Math.min(0.1, 0.4 / faultRows().length);
const layout = { faults: faultRows(), nodes: nodeRows(), lanes: [], laneOf: new Map(), height: 0 };

function arrange(packed, available) {
  layout.lanes = processLanes(packed);
  layout.laneOf = new Map();
  let y = AXIS + 6;
  for (const row of layout.faults) y = (row.y = y) + FAULT_ROW;
  if (layout.faults.length) y += GAP;
  for (const row of layout.nodes) y = (row.y = y) + NODE_ROW;
  if (layout.nodes.length) y += GAP;
  const room = (available - y - GAP) / Math.max(1, layout.lanes.length);
  layout.laneHeight = Math.floor(Math.max(LANE_MIN, Math.min(LANE_MAX, room)));
  layout.top = y;
  for (const lane of layout.lanes) {
    lane.y = y;
    y += layout.laneHeight;
    for (const process of lane.processes) layout.laneOf.set(process, lane);
  }
  layout.height = y + GAP;
}

// The first row of a sorted list that ends at or after a time.
function firstEnding(rows, time) {
  let low = 0, high = rows.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (latestEnd[rows[middle]] < time) low = middle + 1;
    else high = middle;
  }
  return low;
}
