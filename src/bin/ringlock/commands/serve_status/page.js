// The server sends the content of the page again after each poll of the nodes.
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

const events = new EventSource("events");
events.onmessage = (event) => {
  const template = document.createElement("template");
  template.innerHTML = event.data;
  // The ring is sent only when it has changed.
  const ring = document.getElementById("ring");
  if (ring) template.content.querySelector("#ring:empty")?.replaceWith(ring.cloneNode(true));
  patch(document.querySelector("main"), template.content.firstElementChild);
  document.title = document.querySelector("main").dataset.title;
  document.body.className = "live";
};
// The browser reconnects automatically.
events.onerror = () => { document.body.className = "lost"; };
