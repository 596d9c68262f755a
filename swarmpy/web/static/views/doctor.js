// The report of `swarmpy doctor --cluster`. It makes every node check itself, so it is loaded only on request.

import { empty, Listing, loading, notice, pageHeader } from "../components.js";
import { h } from "../dom.js";
import { clock } from "../format.js";
import { poll, refresh } from "../store.js";
import { problemRow } from "./overview.js";

export function doctorView({ signal }) {
  const listing = new Listing("findings");
  let [requested, answered, checkedAt] = [0, -1, null];
  const onData = () => ([answered, checkedAt] = [requested, new Date()]);
  const result = poll("doctor", signal, { interval: 600_000, version: () => requested, onData });
  const findings = (data) => {
    const [shown, pager] = listing.paginate(data.findings);
    const allClear = h(
      "div.ok",
      empty("check", "No findings", "Every service would survive the loss of any one node."),
    );
    return [shown.length ? h("ul.rows", shown.map(problemRow)) : allClear, pager];
  };
  return () => {
    const { data, error } = result;
    const isChecking = answered !== requested && !error;
    const onclick = () => {
      if (isChecking) return;
      requested += 1;
      result.error = null;
      refresh();
    };
    const again = h(
      "button",
      { onclick, "aria-disabled": String(isChecking) },
      isChecking ? "Checking…" : "Check again",
    );
    return [
      pageHeader({ title: "Doctor", actions: again }),
      data && error && notice("warn", `This report may be out of date: ${error}`),
      h(
        "div.card",
        data ? [findings(data), h("footer", `Checked at ${clock(checkedAt)}. ${data.caveat}`)] : loading(error),
      ),
    ];
  };
}
