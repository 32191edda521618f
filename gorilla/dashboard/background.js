// @ts-check
// The browser's tab: its title and icon show trouble, also while the page is hidden.

/** @typedef {{grade: "warn" | "bad", text: string}} TabAlarm */

const background = { timer: 0, checkedAt: 0, pauseMs: MINUTE_MS };

/** Each cluster has a colour of its own. An alarm changes the shape too.
 * @type {(name: string, alarm: TabAlarm | null) => string} */
function iconAddress(name, alarm) {
  const hue = [...name].reduce((sum, letter) => (sum * 31 + letter.charCodeAt(0)) % 360, 220);
  const [fill, shape] = alarm
    ? [alarm.grade === "bad" ? "#d92d20" : "#e08700", "M8 0l8 15H0zM7 5v5h2V5zm0 6.5v2h2v-2z"]
    : [`hsl(${hue} 65% 48%)`, "M4 7V5a4 4 0 0 1 8 0v2h2v8H2V7zm2 0h4V5a2 2 0 0 0-4 0z"];
  const icon = `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 16 16"><path fill="${fill}" fill-rule="evenodd" d="${shape}"/></svg>`;
  return `data:image/svg+xml,${encodeURIComponent(icon)}`;
}

/** @param {TabAlarm | null} alarm */
function showTab(alarm) {
  const { view, name } = place();
  const clusterName = byId("home").textContent ?? "";
  const subject = !byId("live").hidden && (readable(name) || VIEWS.get(view)?.title);
  document.title = [alarm?.text, subject, clusterName].filter(Boolean).join(" · ");
  const icon = /** @type {HTMLLinkElement} */ (byId("icon"));
  const address = iconAddress(clusterName, alarm);
  if (icon.href !== address) icon.href = address;
  shown.tabAlarm = alarm;
}

/** The worst that is known. A note about the configuration would mark the tab for ever, so it does not count.
 * @type {(cluster: ClusterBody, examined: Examined, concernCount: number) => TabAlarm | null} */
function tabAlarmOf(cluster, { findings, failure }, concernCount) {
  if (!cluster.leader) return { grade: "bad", text: "No leader" };
  if (cluster.holdOff) return { grade: "bad", text: "Hold-off" };
  if (concernCount && isUpToDate(cluster))
    return { grade: "warn", text: `${count(concernCount, "needs", "need")} attention` };
  const serious = findings.filter(({ grade }) => grade !== "note");
  return alarms(cluster, serious, failure).length ? { grade: "warn", text: "Cluster warning" } : null;
}

/** @returns {Promise<TabAlarm | null>} */
async function fetchTabAlarm() {
  try {
    /** @type {ClusterBody} */
    const cluster = await ask("api/v1/cluster");
    const [examined, found] = await Promise.all([
      /** @type {Promise<Examined>} */ (ask("api/v1/cluster/findings")).catch(withoutFindings),
      askOverview({ limit: LISTED, leaders: "apart" }),
      isHistoryInDoubt(cluster.history) && historyProbe().asking,
    ]);
    showCluster(cluster.name);
    const isJudged = !(found instanceof Failure) && found.concerns;
    if (isJudged) return tabAlarmOf(cluster, examined, attentionCount(found));
    return tabAlarmOf(cluster, examined, 0) ?? { grade: "warn", text: "Locks not checked" };
  } catch (failure) {
    return { grade: "bad", text: failureLabel(failure) };
  }
}

async function checkInBackground() {
  background.checkedAt = Date.now();
  const alarm = await fetchTabAlarm();
  if (!document.hidden) return;
  showTab(alarm);
  // Each refused token is on record, and only a person can enter another one.
  if (alarm?.text !== SIGNED_OUT) planBackgroundCheck();
}

function planBackgroundCheck() {
  clearTimeout(background.timer);
  if (!document.hidden || byId("live").hidden) return;
  const sinceMs = Math.max(0, Date.now() - Math.max(background.checkedAt, drawing.beganAt));
  background.timer = setTimeout(checkInBackground, Math.max(0, background.pauseMs - sinceMs));
}
