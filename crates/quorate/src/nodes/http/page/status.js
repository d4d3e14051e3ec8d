// Fetches status.json and shows it. Names come from clients, so everything enters the page as text, never as markup.
"use strict";

const REFRESH_MS = 2000;
const FETCH_TIMEOUT_MS = 12000;
// A frozen controller accepts connections and never responds. The page says so before its request times out.
const SILENCE_MAX_MS = 6000;
// Longer lists are folded.
const FOLDED_ROWS = { brokers: 12, partitions: 8, shards: 8, changes: 16 };

const BROKER_STATES = {
  active: ["good", "active"],
  shuttingDown: ["warning", "shutting down"],
  fenced: ["warning", "fenced"],
  ejected: ["warning", "ejected"],
};
const PARTITION_STATES = {
  offline: ["critical", "offline"],
  belowMinIsr: ["critical", "below minimum ISR"],
  underReplicated: ["neutral", "under-replicated"],
};
const SHARD_STATES = {
  unowned: ["critical", "no worker"],
  failing: ["critical", "does not open"],
  quarantined: ["critical", "quarantined"],
  unserved: ["critical", "not served"],
  stuck: ["warning", "stuck"],
  undeleted: ["warning", "not deleted"],
};

const unfolded = new Set();
let last = null;

const byId = (id) => document.getElementById(id);
const number = (value) => value.toLocaleString("en-US");
const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
const clock = (ms) => new Date(ms).toLocaleTimeString("en-GB");
const day = (ms) => new Date(ms).toLocaleDateString("en-GB", { dateStyle: "medium" });

function duration(ms) {
  const seconds = Math.floor(ms / 1000);
  if (seconds < 120) return `${seconds} s`;
  return seconds < 7200 ? `${Math.floor(seconds / 60)} min` : `${Math.floor(seconds / 3600)} h`;
}

// An element such as "p.quiet.name". Children that are null or false are left out.
function element(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const result = document.createElement(tag);
  if (classes.length > 0) result.classList.add(...classes);
  result.append(...children.flat().filter((child) => child !== null && child !== false));
  return result;
}

const title = (text, summary) => element("div.title", element("h2", text), element("span.quiet", summary));
const state = ([level, text]) => element(`span.state.${level}`, text);

// Replaces the content only if it differs, so that a selection survives an update.
function show(id, ...children) {
  const [target, content] = [byId(id), element("div", ...children)];
  if (target.innerHTML !== content.innerHTML) target.replaceChildren(...content.childNodes);
}

// The rows of a list to show, and the button that folds or unfolds it.
function fold(list, rows) {
  if (rows.length <= FOLDED_ROWS[list]) return [rows, null];

  const isUnfolded = unfolded.has(list);
  const button = element("button", isUnfolded ? "Show fewer" : `Show ${number(rows.length - FOLDED_ROWS[list])} more`);
  button.onclick = () => {
    if (!unfolded.delete(list)) unfolded.add(list);
    showLists(last.status);
  };
  return [isUnfolded ? rows : rows.slice(0, FOLDED_ROWS[list]), button];
}

function showVerdict({ node, problems, quorum }) {
  const level = (problem) => (problem.isCritical ? "critical" : "warning");
  const isCritical = problems.some((problem) => problem.isCritical);
  // Without these, something may be wrong that this controller cannot see.
  const isComplete = quorum.isReady && quorum.hasLeaderView;

  let [overall, headline] = isComplete ? ["good", "Nothing is wrong"] : ["neutral", "This controller sees nothing wrong"];
  if (problems.length > 0) [overall, headline] = [isCritical ? "critical" : "warning", count(problems.length, "problem")];

  const reason = quorum.isViewDenied
    ? "it denies its view: the principal of this controller needs Describe on the cluster"
    : "it has not shared its view";

  byId("verdict").className = `card verdict ${overall}`;
  show("verdict",
    element("h2", headline),
    element("ul", problems.map((problem) => element(`li.name.${level(problem)}`, problem.text))),
    quorum.isJoining && element("p.note", "This controller is joining the voters and does not vote yet."),
    (quorum.isCatchingUp || quorum.leader === null) && element("p.note",
      quorum.leader === null
        ? "Its brokers and partitions may be out of date. The command “quorate health” tells whether the others have a leader."
        : "This controller is catching up, so its brokers and partitions may be out of date."),
    quorum.leader !== null && !quorum.hasLeaderView && element("p.note",
      `Only the leader watches all voters, and ${reason}. Open the page of controller ${quorum.leader}.`));
  document.title = `${headline} · controller ${node} · quorate`;
}

function voterTile(voter, { node, quorum }) {
  let [level, role, detail] = ["neutral", "voter", "waits for a leader"];
  const lag = voter.lag > 0 ? `${count(voter.lag, "record")} behind` : "no lag";
  if (voter.isSilent) {
    [level, role, detail] = ["warning", "silent", voter.lag > 0 ? lag : "does not respond"];
  } else if (voter.id === quorum.leader) {
    [level, role, detail] = ["good", "leader", `in epoch ${number(quorum.epoch)}`];
  } else if (voter.lag !== null) {
    [level, role, detail] = [voter.isLagging ? "warning" : "good", "follower", lag];
  } else if (quorum.leader !== null) {
    detail = "lag unknown";
  }

  return element(`div.tile.${level}`,
    element("div.title", element("strong", `Controller ${voter.id}`), state([level, role])),
    element("p", detail),
    element("p.quiet.name", [voter.address, voter.id === node && "this one"].filter(Boolean).join(" · ")));
}

function showQuorum(status) {
  const { voters, highWatermark } = status.quorum;
  const committed = highWatermark === null ? "" : ` · high watermark ${number(highWatermark)}`;
  show("quorum",
    title("Quorum", count(voters.length, "voter") + committed),
    element("div.tiles", voters.map((voter) => voterTile(voter, status))));
}

// The longest bar is that of the broker with the most, so that an imbalance shows however many brokers there are.
function barCell(kind, value, max, format, title) {
  const filled = element("span");
  filled.style.width = `${(100 * value / Math.max(max, 1)).toFixed(1)}%`;
  const cell = element(`td.share.${kind}`, element("div", element("span.bar", filled), element("small", format(value))));
  cell.style.setProperty("--digits", `${format(max).length}ch`);
  cell.title = title;
  return cell;
}

const shareCell = (kind, value, { total, max }) =>
  barCell(kind, value, max, number, `${(100 * value / Math.max(total, 1)).toFixed(1)} % of all ${kind}`);

// Only the active controller knows the disks, and only those of brokers that report them.
const diskCell = (percent) => percent === null
  ? element("td.wide")
  : barCell("disk.wide", percent, 100, (value) => `${value}%`, "The use of the directory with the least room");

// A long name does not push the other brokers off the screen. Its tooltip has all of it.
const clippedCell = (kind, name) => Object.assign(element(`td.wide.quiet.name.clipped.${kind}`, name), { title: name ?? "" });

function showBrokers({ balancer, brokers, hasNames, quorum, versions }) {
  const [rows, button] = fold("brokers", brokers.listed);
  const hasRacks = brokers.listed.some((broker) => broker.rack !== null);
  const hasLabels = brokers.listed.some((broker) => broker.labels !== null);
  const hasDisks = brokers.listed.some((broker) => broker.diskPercent !== null);
  const workerCount = brokers.listed.filter((broker) => broker.isWorker).length;
  const hasOnlyWorkers = workerCount > 0 && workerCount === brokers.listed.length;
  const row = (broker) => element("tr",
    element("td", element("strong", String(broker.id)), broker.isWorker && !hasOnlyWorkers && element("small.quiet", " worker")),
    element("td", state(BROKER_STATES[broker.state])),
    hasNames && clippedCell("address", broker.address),
    hasRacks && clippedCell("rack", broker.rack),
    hasLabels && clippedCell("rack", broker.labels),
    hasDisks && diskCell(broker.diskPercent),
    !hasOnlyWorkers && shareCell("replicas", broker.replicas, brokers.replicas),
    shareCell("leaders", broker.leaders, brokers.leaders));
  const head = element("tr",
    element("th", "Id"), element("th", "State"),
    hasNames && element("th.wide", "Address"), hasRacks && element("th.wide", "Rack"),
    hasLabels && element("th.wide", "Labels"), hasDisks && element("th.wide", "Disk"),
    !hasOnlyWorkers && element("th", "Replicas"), element("th", hasOnlyWorkers ? "Shards" : "Leaders"));

  const noBrokers = quorum.isReady ? "No broker has registered." : "This controller knows no broker.";
  const unlisted = brokers.count - brokers.listed.length;
  show("brokers",
    title(hasOnlyWorkers ? "Workers" : "Brokers", `${number(brokers.activeCount)} of ${number(brokers.count)} active`),
    rows.length > 0 ? element("table", head, rows.map(row)) : element("p.quiet", noBrokers),
    button,
    unlisted > 0 && element("p.note", `${number(unlisted)} more are not listed.`),
    ...[...versions, ...balancer].map((note) => element("p.note", note)));
}

function partitionRow({ kind, topic, index, leader, replicas, isr, minIsr }) {
  const replica = (id) => [element(isr.includes(id) ? "span.replica" : "s.replica", String(id)), " "];
  return element("tr",
    element("td.name", `${topic}-${index}`),
    element("td", state(PARTITION_STATES[kind])),
    element("td.wide", leader === null ? "none" : String(leader)),
    element("td.wide", replicas.flatMap(replica)),
    element("td.wide", `${isr.length}, needs ${minIsr}`));
}

function showPartitions({ partitions, hasNames }) {
  const kinds = Object.keys(PARTITION_STATES);
  const tile = (kind) => {
    const [level, text] = PARTITION_STATES[kind];
    const found = partitions[kind].count;
    return element(`div.tile.${found > 0 ? level : "neutral"}`, element("strong", number(found)), element("span.quiet", text));
  };
  const examples = kinds.flatMap((kind) => partitions[kind].examples.map((example) => ({ kind, ...example })));
  const unlisted = kinds.reduce((sum, kind) => sum + partitions[kind].count, 0) - examples.length;
  const [rows, button] = fold("partitions", examples);
  const head = element("tr",
    element("th", "Partition"), element("th", "State"),
    element("th.wide", "Leader"), element("th.wide", "Replicas"), element("th.wide", "In sync"));

  show("partitions",
    title("Partitions", `${number(partitions.count)} in ${count(partitions.topicCount, "topic")}`),
    element("div.tiles.counts", kinds.map(tile)),
    rows.length > 0 && element("table", head, rows.map(partitionRow)),
    button,
    hasNames && unlisted > 0 && element("p.note", `${number(unlisted)} more are not listed.`));
}

// The card is there only while shards need attention.
function showShards({ shards }) {
  const kinds = shards === null ? [] : Object.keys(SHARD_STATES);
  const total = kinds.reduce((sum, kind) => sum + shards[kind].count, 0);
  const examples = kinds.flatMap((kind) => shards[kind].examples.map((example) => ({ kind, ...example })));
  const [rows, button] = fold("shards", examples);
  const row = ({ kind, topic, index, shardState }) => element("tr",
    element("td.name", `${topic}-${index}`), element("td", state(SHARD_STATES[kind])), element("td.name", shardState));
  const head = element("tr", element("th", "Shard"), element("th", "State"), element("th", "Details"));

  byId("shards").hidden = examples.length === 0;
  show("shards",
    title("Shards", `${number(total)} with a problem`),
    element("table", head, rows.map(row)),
    button,
    total > examples.length && element("p.note", `${number(total - examples.length)} more are not listed.`));
}

function showChanges({ changes, time }) {
  const [rows, button] = fold("changes", changes);
  const items = rows.flatMap((change, index) => [
    day(change.time) !== day(index === 0 ? time : rows[index - 1].time) && element("li.day", day(change.time)),
    element("li", element("time", clock(change.time)), element(`span.name${change.isWarning ? ".warning" : ""}`, change.text)),
  ]);
  show("changes",
    title("Latest changes", "local time"),
    rows.length > 0 ? element("ul", items) : element("p.quiet", "None since this controller started."),
    button);
}

function showLists(status) {
  showBrokers(status);
  showPartitions(status);
  showShards(status);
  showChanges(status);
}

function showStatus(status) {
  last = { status, receivedAt: Date.now() };
  byId("outage").hidden = true;
  Object.assign(document.querySelector("main"), { hidden: false, className: "" });

  show("node", `controller ${status.node}`);
  show("updated", `updated ${clock(last.receivedAt)}`);
  const names = status.hasNames ? `cluster ${status.clusterId}` : "names are hidden (quorate.status.page.names.enable)";
  show("about", `quorate ${status.version} · ${names}`);
  showVerdict(status);
  showQuorum(status);
  showLists(status);
}

function showOutage(headline, level) {
  Object.assign(byId("outage"), { hidden: false, className: `card verdict ${level}` });
  const age = last && `What you see below is from ${clock(last.receivedAt)}, ${duration(Date.now() - last.receivedAt)} ago. `;
  show("outage", element("h2", headline), element("p", age, "The page keeps trying."));
  document.querySelector("main").className = "stale";
  document.title = `${headline} · quorate`;
}

async function refresh() {
  const showSilence = () => showOutage("This controller does not respond", "critical");
  const silence = setTimeout(showSilence, SILENCE_MAX_MS);
  try {
    const response = await fetch("status.json", { signal: AbortSignal.timeout(FETCH_TIMEOUT_MS) });
    if (response.ok) {
      showStatus(await response.json());
    } else if (response.status === 503 && response.headers.get("content-type")?.startsWith("text/plain")) {
      showOutage(`No status: ${(await response.text()).trim()}`, "warning");
    } else {
      showSilence();
    }
  } catch (error) {
    console.warn(error);
    showSilence();
  }
  clearTimeout(silence);
}

// The controller computes its status only on request, so a page that nobody sees sends none.
async function run() {
  for (;;) {
    await refresh();
    await new Promise((resume) => setTimeout(resume, REFRESH_MS));
    if (document.hidden) {
      document.title = "quorate";
      document.querySelector("main").className = "stale";
      await new Promise((resume) => document.addEventListener("visibilitychange", resume, { once: true }));
    }
  }
}

run();
