// Fetches the page again every two seconds, and changes only what differs. So the focus, a
// selection, typed text and opened details stay as they are.
"use strict";

const REFRESH_INTERVAL_MS = 2000;
const RESPONSE_TIMEOUT_MS = 4000;
let lastAnswer = new Date();

function updateAttributes(shown, wanted) {
  for (const name of new Set([...shown.getAttributeNames(), ...wanted.getAttributeNames()])) {
    const value = wanted.getAttribute(name);
    if (name === "open" || value === shown.getAttribute(name)) continue;
    if (value === null) shown.removeAttribute(name);
    else shown.setAttribute(name, value);
  }
}

function updateChildren(shown, wanted) {
  let next = shown.firstChild;
  for (const child of [...wanted.childNodes]) {
    let match = next;
    while (match && (match.nodeName !== child.nodeName || match.id !== child.id)) {
      match = child.id ? match.nextSibling : null;
    }
    if (!match) {
      shown.insertBefore(child, next);
      continue;
    }

    while (next !== match) next = removeAndAdvance(next);
    next = match.nextSibling;
    if (match.nodeType === Node.ELEMENT_NODE) {
      updateAttributes(match, child);
      updateChildren(match, child);
    } else if (match.nodeValue !== child.nodeValue) {
      match.nodeValue = child.nodeValue;
    }
  }
  while (next) next = removeAndAdvance(next);
}

function removeAndAdvance(node) {
  const following = node.nextSibling;
  node.remove();
  return following;
}

async function refresh() {
  const abort = new AbortController();
  setTimeout(() => abort.abort(), RESPONSE_TIMEOUT_MS);
  const response = await fetch(location.href, { signal: abort.signal });
  if (!response.ok) throw new Error(response.statusText);

  const wanted = new DOMParser().parseFromString(await response.text(), "text/html");
  document.title = wanted.title;
  updateAttributes(document.body, wanted.body);
  updateChildren(document.body, wanted.body);
  lastAnswer = new Date();
}

// The next page that arrives undoes this.
function showConnectionLost() {
  document.title = "Stale: no answer";
  document.body.className = "is-disconnected";
  document.getElementById("last-answer").textContent = lastAnswer.toLocaleTimeString();
  document.getElementById("connection-lost").hidden = false;
}

async function refreshForever() {
  if (!document.hidden) await refresh().catch(showConnectionLost);
  setTimeout(refreshForever, REFRESH_INTERVAL_MS);
}

// The server has moved the link's token into a cookie. In the address it would get into screenshots.
const address = new URL(location.href);
address.searchParams.delete("token");
history.replaceState(null, "", address);

setTimeout(refreshForever, REFRESH_INTERVAL_MS);
