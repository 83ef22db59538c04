// Where the policy does not fit the traffic, by route.

import * as api from "../api.js";
import { ago, badge, block, card, empty, facts, pageHeader } from "../components.js";
import { h } from "../dom.js";
import { plural } from "../format.js";

export const ADVICE_PATH = "#/advice";

/** @type {() => PageLoader} */
export function advicePage() {
  return async () => {
    const { advice } = await api.advice();
    return () => [
      pageHeader("Advice", "Where the active policy does not fit the traffic of any gateway"),
      advice.length
        ? advice.map(adviceCard)
        : empty("check", "No advice", "The policy fits the requests that the gateways have seen."),
    ];
  };
}

/** @param {AdviceView} advice */
function adviceCard({ route, code, count, last_seen_at, symptom, cost, remedy, lines, condition }) {
  return card(
    [route, " ", badge("warn", code)],
    h("small", {}, `Seen ${plural(count, "time")}, last `, ago(last_seen_at)),
    facts({ Symptom: symptom, "Cost to clients": cost, Remedy: remedy, Condition: condition }),
    lines && block(lines),
  );
}
