// Small plots of the last two minutes: requests and their latency from the API server's metrics, and the lag of members.
const PLOT_PERIOD_MS = 2000, PLOT_POINTS = 60;
const rounded = value => value.toLocaleString("en", { maximumFractionDigits: value < 10 ? 1 : 0 });
const plots = {
  requests: { title: "Requests to the API server", show: value => rounded(value) + " /s", least: 1 },
  latency: { title: "Latency, 99th percentile", show: value => rounded(value) + " ms", least: 1 },
  lag: { title: "Lag of the slowest member", show: value => `${rounded(value)} ${value === 1 ? "entry" : "entries"}`, least: 10 },
};

function shape(tag, attributes, ...children) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...children);
  return made;
}

// Adds a value. A plot appears with its first one, so a viewer who may not read metrics has none.
function plot(name, value) {
  const own = plots[name];
  own.values = [...own.values ?? [], value].slice(-PLOT_POINTS);
  own.card ??= $("plots").appendChild(element("section", { "data-plot": name, style: `order: ${Object.keys(plots).indexOf(name)}` }));
  const { values, title, show } = own, most = Math.max(...values), top = Math.max(most, own.least);
  // The first values fill the width, so that a page that was just opened shows something.
  const points = (values.length > 1 ? values : [value, value]).map((each, at, all) => `${100 * at / (all.length - 1)},${100 - 100 * each / top}`).join(" ");
  own.card.replaceChildren(
    element("h2", {}, title),
    element("p", {}, element("b", { class: "number" }, show(value)), element("span", { class: "soft number" }, `at most ${show(most)}`)),
    shape("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": true },
      shape("polygon", { points: `0,100 ${points} 100,100` }), shape("polyline", { points })));
  $("plots").hidden = false;
}

// For each bound in seconds, the requests that took no longer. Watches and sessions last as long as their clients want.
function histogram(metrics) {
  const counts = new Map();
  for (const [, labels, number] of metrics.matchAll(/^apiserver_request_duration_seconds_bucket\{(.*)\} (\S+)$/gm)) {
    if (/verb="(WATCH|CONNECT)"/.test(labels)) continue;
    const bound = Number(/\ble="([^"]*)"/.exec(labels)[1].replace("Inf", "Infinity"));
    counts.set(bound, (counts.get(bound) ?? 0) + Number(number));
  }
  return [...counts].sort((a, b) => a[0] - b[0]);
}

// In milliseconds; between two bounds as Prometheus estimates it.
function percentile(buckets, share) {
  const rank = share * buckets.at(-1)[1], at = buckets.findIndex(([, number]) => number >= rank);
  const [high, upTo] = buckets[at], [low, below] = buckets[at - 1] ?? [0, 0];
  return 1000 * (high === Infinity ? low : low + (high - low) * (rank - below) / (upTo - below || 1));
}

async function followRequests(last) {
  let now;
  try {
    const answer = document.hidden ? undefined : await fetch("/metrics", { headers: { Authorization: "Bearer " + token } });
    if (answer?.status === 403) return;
    if (answer?.ok) now = { buckets: histogram(await answer.text()), ms: performance.now() };
  } catch {
    // The header says that the page is not connected.
  }
  const news = now && last?.buckets.length === now.buckets.length ? now.buckets.map(([bound, number], at) => [bound, number - last.buckets[at][1]]) : [];
  // Counts go down when the server has restarted, or another member has answered.
  if (news.length && news.every(([, number]) => number >= 0)) {
    plot("requests", 1000 * news.at(-1)[1] / (now.ms - last.ms));
    plot("latency", percentile(news, .99));
  }
  setTimeout(followRequests, now && !last ? PLOT_PERIOD_MS / 4 : PLOT_PERIOD_MS, now);
}
