// The state of the continuous backup, and of the quarantine after a restore.

import { ago, badge, card, cells, code, facts, notice, table } from "./components.js";
import { h } from "./dom.js";
import { bytes, roughly, utc } from "./format.js";

const LAG_WARNING_MS = 60_000;

/** @type {(backup: BackupView) => [tone: string, label: string]} */
function health({ complete_until, lag_ms, error, stopped }) {
  if (stopped) return ["bad", "Stopped"];
  if (error) return ["bad", "Failing"];
  if (!complete_until) return ["warn", "Incomplete"];
  return lag_ms > LAG_WARNING_MS ? ["warn", "Behind"] : ["good", "Up to date"];
}

/** @type {(backup: BackupView) => [title: string, effect: string]} */
function problem({ complete_until, lag_ms, stopped }) {
  if (stopped) return ["The backup has stopped. ", "It continues only in a new location."];
  if (!complete_until) return ["No complete backup is known. ", "A restore may not be possible."];
  return [`The backup is ${roughly(lag_ms)} behind. `, "A restore would lack newer keys."];
}

/** @param {Cluster} cluster */
export function backupNotice({ backup }) {
  if (!backup || !(backup.error || backup.lag_ms > LAG_WARNING_MS)) return null;
  const { error } = backup;
  const [title, effect] = problem(backup);
  return notice(
    health(backup)[0],
    h("strong", {}, title),
    effect,
    error && h("p", {}, `Last error: ${error}`),
  );
}

/** @param {Cluster} cluster */
export function backupCard({ backup }) {
  if (!backup) {
    const advice = "If the cluster is lost, so is every key since the last manual backup.";
    return card("Continuous backup", badge("neutral", "Not configured"), h("p.muted", {}, advice));
  }
  const until = backup.complete_until;
  return card(
    "Continuous backup",
    badge(...health(backup)),
    facts({
      Location: code(backup.location),
      "Complete until": until ? utc(until, "s") : "No complete backup is known yet",
      Lag: until && roughly(backup.lag_ms),
      Size: bytes(backup.bytes),
      Error: backup.error && h("span.toned.bad", {}, backup.error),
    }),
  );
}

/** @param {Cluster} cluster */
export function quarantineCard({ quarantine }) {
  if (!quarantine?.ended_for?.length) return null;
  const all = (/** @type {string} */ noun) => h("span.muted", {}, `All ${noun}`);
  const rows = quarantine.ended_for.map((it) =>
    h(
      "tr",
      {},
      cells([
        it.tenant ?? all("tenants"),
        it.operation ?? all("operations"),
        ago(it.ended_at),
        it.ended_by,
        it.reason,
      ]),
    ),
  );
  return card(
    "Ended quarantines",
    h(
      "small",
      {},
      quarantine.ended_at ? "It has since ended everywhere" : "It continues elsewhere",
    ),
    table("Ended quarantines", ["Tenant", "Operation", "Ended", "By", "Reason"], rows),
  );
}
