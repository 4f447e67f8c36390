// Shows the picture of the clusterset, and starts drills.

import { showCharts } from "./charts.js";
import { SYMBOLS, byId, cell, digits, duration, element, mark, more, note, perSecond, percent, plural, show, styled, table } from "./elements.js";
import { callerName, showGraph } from "./graph.js";
import { showMap } from "./map.js";

const REFRESH_MS = 1000;
const LINK_HEALTH = { up: "healthy", suspect: "degraded", down: "failing", unknown: "idle" };
const PROOF_HEALTH = { failed: "failing", overdue: "degraded", unproven: "idle", proven: "healthy", idle: "idle" };
const SECURITY = { mtls: ["healthy", "mTLS"], tunnel: ["idle", "tunnel"], plain: ["degraded", "plain"] };

const form = byId("drill");
let drillError = "";
let opened = ""; // The value of the pressed button of the graph.
let isPointerDown = false; // A click is lost if its button is replaced meanwhile.

// Parts

function figureCells(figures) {
  const rate = figures.rate ? `${digits(figures.rate)} ${figures.has_requests ? "req" : "conn"}/s` : "–";
  return [rate, percent(figures.error_share), duration(figures.p50_ms), duration(figures.p99_ms)].map((text) => cell(text, "number"));
}

function showSummary({ summary, clusters, gaps }) {
  const problems = [
    summary.failing && `${plural(summary.failing, "service")} failing`,
    summary.links_down && `${plural(summary.links_down, "link")} down`,
    summary.degraded && `${plural(summary.degraded, "service")} degraded`,
    gaps.rows.length && "some data is missing",
  ].filter(Boolean);
  const health = summary.failing || summary.links_down ? "failing" : problems.length ? "degraded" : "healthy";
  const counts = `${plural(summary.services, "service")} in ${plural(Object.keys(clusters).length, "cluster")}`;
  setSummary(health, problems.length ? problems.join(", ") : `No problems: ${counts}`);
  byId("operation").hidden = !summary.operation;
  show("operation", summary.operation ?? "");
  show("gaps", [...gaps.rows, gaps.more ? `and ${gaps.more} more` : null].filter(Boolean).map((gap) => element("li", {}, gap)));
}

function setSummary(health, text) {
  byId("summary").className = `summary ${health}`;
  show("summary", `${SYMBOLS[health]} ${text}`);
  document.title = health === "healthy" ? "Tombolo" : `${SYMBOLS[health]} Tombolo`;
}

function showServices({ services, window_seconds }) {
  show("window", `figures of the last ${window_seconds} s`);
  if (!services.rows.length) return show("services", note(byId("filter").value ? "No service matches the filter." : "There are no services."));
  const rows = services.rows.map(({ service, figures, clusters }) => {
    const all = Object.entries(clusters).sort(([, a], [, b]) => (a.ready > 0) - (b.ready > 0));
    const endpoints = all.map(([cluster, { ready, all }]) => `${cluster} ${ready}/${all}`).join(", ");
    const name = element("button", { className: "name", value: service, title: `Show only ${service}` }, service);
    return element("tr", { className: figures.health }, cell(mark(figures.health, figures.health)), cell(name), figureCells(figures), cell(endpoints));
  });
  const numbers = ["Rate", "Errors", "p50", "p99"].map((name) => [name, "number narrow"]);
  show("services", table([["State", "narrow"], ["Service", "wide"], ...numbers, ["Ready endpoints"]], rows), more(services));
}

/** One row for each pair of clusters and each version, of the opened edge or node. */
function showOpened({ edges }) {
  if (!opened) return show("opened");
  const rows = edges.rows.map(({ edge, figures }) => {
    const names = [callerName(edge.caller), edge.from, edge.service, edge.to ?? "no cluster", edge.version || "–"];
    const security = cell(edge.to ? mark(...SECURITY[edge.security]) : "–");
    return element("tr", { className: figures.health }, names.map((name) => cell(name, "whole")), security, figureCells(figures), cell(digits(figures.calls), "number"));
  });

  const numbers = ["Rate", "Errors", "p50", "p99", "All calls"].map((name) => [name, "number tight"]);
  const columns = [["Caller"], ["In cluster"], ["Service"], ["Served in"], ["Version", "tight"], ["Security", "tight"], ...numbers];
  const close = element("button", { className: "name", value: opened }, "close");
  show("opened", element("h3", {}, `Calls${openedName()} `, close), table(columns, rows), more(edges));
}

function openedName() {
  const { caller, service } = JSON.parse(opened || "{}");
  return (caller == null ? "" : ` of ${callerName(caller)}`) + (service == null ? "" : ` to ${service}`);
}

function showDepartures({ departures }) {
  if (!departures.rows.length) return show("departures");
  const reason = ({ text, is_failover, share, services }) =>
    element("div", {}, is_failover ? mark("degraded", percent(share)) : element("b", {}, percent(share)), ` ${text} `, element("small", {}, services));
  const rows = departures.rows.map(({ cluster, rate, share, reasons, more: further }) => {
    const why = element("div", {}, reasons.map(reason), further ? element("small", {}, plural(further, "further reason")) : null);
    return element("tr", {}, cell(cluster, "whole"), cell(perSecond(rate), "number"), cell(percent(share), "number"), cell(why, "whole"));
  });

  const columns = [["Cluster of the callers", "name"], ["Calls", "number tight"], ["Leaving", "number tight"], ["Why"]];
  show("departures", element("h3", {}, `Calls${openedName()} that leave their cluster`), table(columns, rows), more(departures));
}

function showLinks({ clusters, links, has_matrix }) {
  const names = Object.keys(clusters);
  const state = ({ state, rtt_ms }) => mark(LINK_HEALTH[state] ?? "idle", state === "up" && rtt_ms != null ? duration(rtt_ms) : state);
  if (!has_matrix) {
    const rows = links.rows.map(({ from, to, link }) => element("tr", {}, cell(from), cell(to), cell(state(link))));
    const all = `All known links between the ${names.length} clusters are up.`;
    return show("links", rows.length ? table([["From"], ["To"], ["State"]], rows) : note(all), links.more ? note(`${links.more} more.`) : null);
  }
  const rows = names.map((from) => {
    const cells = names.map((to) => links.rows.find((one) => one.from === from && one.to === to));
    return element("tr", {}, cell(from), cells.map((found, at) => cell(found ? state(found.link) : names[at] === from ? "" : "not known")));
  });
  show("links", table([["From, to"], ...names.map((name) => [name])], rows));
}

function showProofs(proofs) {
  if (proofs.unavailable) return show("proofs", note(proofs.unavailable));
  if (!proofs.rows.length) return show("proofs", note(byId("filter").value ? "No export matches the filter." : "No service is exported."));
  const rows = proofs.rows.map(({ service, cluster, state, why, proven_at, failover_ms, real_calls }) => {
    const figures = [duration(failover_ms), real_calls == null ? "–" : digits(real_calls)].map((text) => cell(text, "number"));
    return element("tr", {}, cell(mark(PROOF_HEALTH[state], state)), cell(service), cell(cluster), cell(proven_at ?? "never"), figures, cell(why, "whole"));
  });
  const columns = [["State", "narrow"], ["Service"], ["Cluster"], ["Last proof"], ["Failover", "number tight"], ["Real calls", "number tight"], ["Gap", "wide"]];
  show("proofs", table(columns, rows), more(proofs));
}

function showRisks(risks) {
  showProofs(risks.proofs ?? risks);
  show("refusals", (risks.refusals ?? []).map((text) => element("li", {}, `${text}. Add pods there.`)));
  if (risks.unavailable) return show("risks", note(risks.unavailable));
  if (!risks.rows.length) return show("risks", note("The services above have another place with enough pods."));
  const rows = risks.rows.map(({ cluster, service, risk, why }) => element("tr", {}, cell(cluster), cell(service), cell(mark("degraded", risk), "whole"), cell(why, "whole")));
  show("risks", table([["Cluster"], ["Service"], ["Would have"], ["Why", "half"]], rows), more(risks));
}

function showEvents({ events }) {
  const item = ({ unix_ms, kind, text }) =>
    element("li", {}, element("time", {}, new Date(unix_ms).toLocaleTimeString()), element("span", { className: kind }, text));
  show("events", events.length ? element("ol", { className: "events" }, events.map(item)) : note("None so far."));
}

function showSplits({ splits, window_seconds }) {
  const split = ({ from, route, requests, is_recent, backends }) => {
    const rows = backends.map(({ service, subset, intended, actual }) => {
      const filled = styled(element("div", { className: "actual" }), { width: `${(actual ?? 0) * 100}%` });
      const line = styled(element("div", { className: "intended" }), { left: `${intended * 100}%` });
      const bar = element("div", { className: "bar" }, filled, line);
      return element("tr", {}, cell(`${service} ${subset}`), cell(percent(intended), "number"), cell(percent(actual), "number"), cell(bar));
    });
    const basis = `${plural(requests, "request")} from ${from}, ${is_recent ? `in the last ${window_seconds} s` : "in all"}`;
    const columns = [["Backend", "wide"], ["Intended", "number"], ["Actual", "number"], ["", "wide"]];
    return element("div", { className: "split" }, element("h3", {}, route), element("small", {}, basis), table(columns, rows));
  };
  show("splits", splits.rows.length ? splits.rows.map(split) : note("No rule shares requests among backends."), more(splits));
}

function showDrill({ clusters, services, drill: { progress, unavailable } }) {
  const names = Object.keys(clusters);
  for (const [select, first] of [[form.elements.target, 0], [form.elements.from, 1]]) {
    if ([...select.options].map((option) => option.value).join() === names.join()) continue;
    const chosen = select.value;
    select.replaceChildren(...names.map((name) => new Option(name)));
    select.value = names.includes(chosen) ? chosen : names[first] ?? names[0];
  }
  show("service-names", services.rows.map(({ service }) => service).sort().map((service) => new Option(service, service)));
  form.querySelector("fieldset").disabled = Boolean(unavailable);
  form.querySelector("button").disabled = progress.is_running;
  byId("stop").hidden = !progress.is_running;
  byId("drill-lines").hidden = !progress.lines.length;
  show("drill-lines", progress.lines.join("\n"));
  show("drill-state", drillError ? mark("failing", drillError) : unavailable ?? drillState(progress));
}

function drillState({ is_running, lines, result }) {
  if (is_running) return mark("degraded", "The drill is running.");
  if (!result) return lines.length ? mark("failing", "The drill has no result.") : "";
  const health = { passed: "healthy", failed: "failing" }[result.verdict] ?? "degraded";
  const failover = result.failover_ms == null ? "" : ` The failover took ${duration(result.failover_ms)}.`;
  return [mark(health, result.verdict), `${result.why ? `: ${result.why}` : ""}. ${result.requests_failed} of ${plural(result.requests_total, "request")} failed.${failover}`];
}

// Requests

const query = () => String(new URLSearchParams({ filter: byId("filter").value, ...JSON.parse(opened || "{}") }));

async function refresh() {
  const asked = query();
  try {
    const response = await fetch(`picture?${asked}`);
    if (!response.ok) throw new Error(await response.text());
    const picture = await response.json();
    if (asked !== query() || isPointerDown) return;
    const parts = [showSummary, showMap, showCharts, showServices, showGraph, showOpened, showDepartures, showLinks, showEvents, showSplits, showDrill];
    parts.forEach((part) => part(picture, opened));
  } catch (error) {
    setSummary("failing", `This page is out of date. Is tombolo still running? (${error.message})`);
  }
}

function open(value) {
  opened = value;
  refresh();
}

async function refreshRisks() {
  try {
    const response = await fetch(`risks?${new URLSearchParams({ filter: byId("filter").value })}`);
    if (!response.ok) throw new Error(await response.text());
    showRisks(await response.json());
  } catch (error) {
    showRisks({ unavailable: `This is not known: ${error.message}` });
  }
}

async function post(path, body) {
  try {
    const response = await fetch(path, { method: "POST", body: JSON.stringify(body) });
    drillError = response.ok ? "" : await response.text();
  } catch (error) {
    drillError = error.message;
  }
  await refresh();
}

function wantedDrill() {
  const { kind, service, from, target, seconds } = Object.fromEntries(new FormData(form));
  return { kind, service: service.trim(), from, target, seconds: Number(seconds) };
}

function effect({ kind, service, from, target, seconds }) {
  const all = `all traffic between ${target} and the other clusters is dropped`;
  const effects = {
    "cluster-down": `${all}, and its pods cannot resolve clusterset.local`,
    "gateway-kill": all,
    "link-cut": `all traffic between ${from} and ${target} is dropped`,
    "http-fault": `10 % of the requests from ${from} to ${service} get the status 503, until more than 1 % have failed`,
  };
  return `For ${seconds} s, ${effects[kind]}.`;
}

form.elements.kind.addEventListener("change", () => (form.elements.target.disabled = form.elements.kind.value === "http-fault"));
form.addEventListener("submit", (event) => {
  event.preventDefault();
  byId("confirm-text").textContent = effect(wantedDrill());
  byId("confirm").returnValue = "";
  byId("confirm").showModal();
});
byId("confirm").addEventListener("close", () => byId("confirm").returnValue === "start" && post("drill", wantedDrill()));
byId("stop").addEventListener("click", () => post("drill/stop", {}));
byId("filter").addEventListener("input", () => open(""));
byId("calls").addEventListener("click", ({ target }) => {
  const value = target.closest("button")?.value;
  if (value) open(value === opened ? "" : value);
});
for (const type of ["pointerdown", "pointerup", "pointercancel", "contextmenu"]) {
  document.addEventListener(type, ({ target }) => (isPointerDown = type === "pointerdown" && Boolean(target.closest("button"))));
}
byId("services").addEventListener("click", ({ target }) => {
  if (!target.matches("button")) return;
  byId("filter").value = byId("filter").value === target.value ? "" : target.value;
  form.elements.service.value = target.value;
  open("");
});
document.addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target.matches("input, select")) return;
  event.preventDefault();
  byId("filter").focus();
});

// Lost brokers delay only the risks.
[refresh, refreshRisks].forEach(async (update) => {
  for (;;) {
    await update();
    await new Promise((resolve) => setTimeout(resolve, REFRESH_MS));
  }
});
