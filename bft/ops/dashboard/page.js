// Shows the replicas' reports, once a second.  A report reaches the page as text only, because any replica may lie.

const MINUTE = 60; // seconds
const SHOWN = 5 * MINUTE;
const EVENTS = 50;
const PHASES = ["prepared", "committed", "executed", "replied"];
let samples = []; // {time, rate, view}, the latest last; far apart when a replica hangs, or the page is not looked at
let before = null; // the last answer

const byId = (id) => document.getElementById(id);
const number = (value) => (value == null ? "–" : Math.round(value).toLocaleString("en"));

function made(name, attributes = {}, ...inside) {
  const element = document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  element.append(...inside);
  return element;
}

function drawn(name, attributes) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  return element;
}

/** Fewer than f+1 replicas may all lie. */
const weak = (now) => Math.floor((now.n - 1) / 3) + 1;

/** The throughput since the last answer: the highest rate that at least f+1 replicas report. */
function rateOf(now) {
  const seconds = before === null ? 0 : now.time - before.time;
  if (seconds <= 0) return null;
  const counted = now.replicas
    .map((replica, id) => [replica, before.replicas[id]])
    .filter(([replica, earlier]) => replica.pid !== null && replica.pid === earlier.pid)
    .map(([replica, earlier]) => replica.executed_operations - earlier.executed_operations)
    .sort((a, b) => b - a);
  return counted.length < weak(now) ? null : Math.max(0, counted[weak(now) - 1]) / seconds;
}

/** The view that most replicas work in. */
function viewOf(now) {
  const views = now.replicas.filter((replica) => replica.active).map((replica) => replica.view);
  const votes = (view) => views.filter((other) => other === view).length;
  return views.sort((a, b) => votes(b) - votes(a) || b - a)[0] ?? null;
}

function showChart() {
  const highest = Math.max(10, ...samples.map((sample) => sample.rate ?? 0));
  const latest = samples[samples.length - 1].time;
  const span = Math.max(MINUTE, latest - samples[0].time);
  const place = (at) => 100 - (100 * (latest - samples[at].time)) / span;
  const height = (rate) => 98 - (90 * rate) / highest;
  const parts = [];
  let run = [];
  const finish = () => {
    if (run.length > 1) {
      const first = run[0].split(",")[0];
      const last = run[run.length - 1].split(",")[0];
      parts.push(drawn("polygon", { points: [`${first},100`, ...run, `${last},100`].join(" ") }));
      parts.push(drawn("polyline", { points: run.join(" ") }));
    }
    run = [];
  };
  samples.forEach(({ rate }, at) => (rate === null ? finish() : run.push(`${place(at)},${height(rate)}`)));
  finish();
  samples.forEach(({ view }, at) => {
    const earlier = samples[at - 1]?.view ?? null;
    if (earlier !== null && view !== null && view !== earlier) {
      parts.push(drawn("line", { x1: place(at), x2: place(at), y1: 0, y2: 100 }));
    }
  });
  byId("chart").replaceChildren(...parts);
  byId("top").textContent = number(highest);
  byId("from").textContent = span < 1.5 * MINUTE ? "a minute ago" : `${Math.round(span / MINUTE)} minutes ago`;
}

/** The replicas that are proven faulty; the server has verified the proofs. */
const convicted = (now) => new Set(now.replicas.flatMap((replica) => replica.evidence));

/** The cluster's health: working, working with long waits or reduced fault tolerance, or stalled. */
const colourOf = (now) => (!now.progress ? "bad" : now.overdue || now.tolerates < weak(now) - 1 ? "warn" : "good");

/** A replica's role or problem, and the severity. */
function roleOf(replica, now) {
  if (!replica.reachable) return ["does not answer", "bad"];
  if (convicted(now).has(replica.id)) return ["proven faulty", "bad"];
  if (replica.disk_hangs) return ["waits for its disk", "bad"];
  if (replica.recovery_state) return ["does not vote yet", "warn"];
  if (!replica.active) return ["in a view change", "warn"];
  return [viewOf(now) % now.n === replica.id ? "primary" : "backup", ""]; // not the replica's own claim
}

function cardOf(replica, now) {
  const [role, badness] = roleOf(replica, now);
  const card = made("article", { class: badness }, made("h3", {}, made("em", {}, role), `Replica ${replica.id}`));
  if (!replica.reachable) {
    card.append(made("p", {}, replica.trouble));
    return card;
  }
  const facts = [
    ["View", number(replica.view)],
    ["Batches executed", number(replica.last_executed)],
    ["Stable checkpoint", number(replica.stable_checkpoint)],
    ["Requests waiting", number(replica.pending)],
    ["Longest wait", `${(Math.max(0, ...Object.values(replica.waits_ms ?? {})) / 1000).toFixed(1)} s`],
  ];
  card.append(made("dl", {}, ...facts.flatMap(([name, value]) => [made("dt", {}, name), made("dd", {}, value)])));
  const times = PHASES.map((phase) => replica.phase_us?.[phase] ?? 0);
  const sum = times.reduce((total, time) => total + time, 0);
  if (sum > 0) {
    const bar = made("div", { class: "bar" });
    times.forEach((time, at) => {
      const part = made("span", { class: PHASES[at], title: `${PHASES[at]}: ${(time / 1000).toFixed(2)} ms` });
      part.style.flexGrow = time;
      bar.append(part);
    });
    card.append(bar, made("p", {}, `${(sum / 1000).toFixed(1)} ms a batch`));
  }
  return card;
}

function tell(text) {
  const time = new Date().toLocaleTimeString("en-GB");
  const events = byId("events");
  events.prepend(made("li", {}, made("time", {}, time), text));
  while (events.children.length > EVENTS) events.lastChild.remove();
}

/** "makes progress ..." as a sentence. */
const verdict = (now) => now.summary.charAt(0).toUpperCase() + now.summary.slice(1);

/** A finding's subject: replica numbers stay, but counters and quotations are dropped. */
const subjectOf = (finding) => finding.split(/: | \(/)[0].replace(/(?<!replica )\b\w*\d\w*/g, "");

function tellNews(now) {
  if (before === null || before.summary !== now.summary) tell(verdict(now));
  const earlier = new Set((before?.findings ?? []).map(subjectOf));
  for (const finding of now.findings) if (!earlier.has(subjectOf(finding))) tell(finding);
}

function show(now) {
  const shortId = now.cluster.replace(/(-[0-9a-f]{8})[0-9a-f]{24}$/, "$1");
  document.title = `${colourOf(now) === "good" ? "" : "⚠ "}${shortId}`;
  byId("cluster").textContent = shortId;
  byId("size").textContent = `epoch ${now.epoch} · ${now.n} replicas, of which ${weak(now) - 1} may be faulty`;
  byId("verdict").textContent = verdict(now);
  byId("verdict").className = colourOf(now);
  byId("findings").replaceChildren(...now.findings.map((finding) => made("li", {}, finding)));
  byId("replicas").replaceChildren(...now.replicas.map((replica) => cardOf(replica, now)));
  const rate = rateOf(now);
  samples = samples.filter(({ time }) => time < now.time && time > now.time - SHOWN);
  samples.push({ time: now.time, rate, view: viewOf(now) });
  byId("rate").textContent = rate === null ? "" : number(rate);
  showChart();
  tellNews(now);
  before = now;
}

async function ask() {
  try {
    const answer = await fetch("cluster.json", { signal: AbortSignal.timeout(10_000) });
    show(await answer.json());
  } catch {
    byId("verdict").textContent = "The dashboard does not answer: start `bft cluster dashboard` again";
    byId("verdict").className = "bad";
  }
  setTimeout(ask, 1000);
}

ask();
