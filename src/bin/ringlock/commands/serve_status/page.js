// Fetches the content of the page again and again, and says how old it is.
"use strict";

// Changes only what differs, so that selections and scroll positions stay.
function patch(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  const isAlike = old.nodeType === Node.ELEMENT_NODE && old.nodeName === fresh.nodeName &&
    old.childNodes.length === fresh.childNodes.length;
  if (!isAlike) return old.replaceWith(fresh);
  for (const name of old.getAttributeNames()) {
    if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) old.setAttribute(name, value);
  const children = [...fresh.childNodes];
  [...old.childNodes].forEach((child, index) => patch(child, children[index]));
}

const main = () => document.querySelector("main");
const every = () => Number(main().dataset.every);
let polledAt = Date.now() - main().dataset.age;

function showAge() {
  const age = Date.now() - polledAt;
  const seconds = Math.round(age / 1000);
  const text = seconds < 120 ? `${seconds} s` : `${Math.round(seconds / 60)} min`;
  // A poll of the nodes may wait for a server that does not answer.
  const isStale = age > 2 * every() + 3000;
  document.body.className = isStale ? "stale" : "live";
  document.getElementById("age").textContent = `Read ${text} ago`;
  const warning = isStale ? "This page is out of date: serve-status is not answering, or is waiting for a server." : "";
  const banner = document.getElementById("stale");
  if (banner.textContent !== warning) banner.textContent = warning;
  document.title = isStale ? "⚠ out of date – ringlock" : main().dataset.title;
}

async function refresh() {
  const askedAt = Date.now();
  const url = `main${location.search || "?"}&ring=${main().dataset.ring}`;
  const response = await fetch(url, { signal: AbortSignal.timeout(5000) });
  const template = document.createElement("template");
  template.innerHTML = await response.text();
  // A proxy may answer with a page of its own.
  const fresh = template.content.querySelector("main[data-ring]");
  if (!fresh) return;
  const ring = document.getElementById("ring");
  if (ring) fresh.querySelector("#ring:empty")?.replaceWith(ring.cloneNode(true));
  polledAt = askedAt - fresh.dataset.age;
  patch(main(), fresh);
}

async function follow() {
  // A failure shows as the age of the data.
  await refresh().catch(() => {});
  showAge();
  setTimeout(follow, Math.min(every(), 2000));
}

follow();
// A hidden tab fetches rarely, and is judged only then.
setInterval(() => document.hidden || showAge(), 1000);
