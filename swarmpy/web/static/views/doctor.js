// The report of `swarmpy doctor --cluster`. It makes every node check itself, so it is loaded only on request.

import { badge, empty, Listing, loading, notice, pageHeader } from "../components.js";
import { h } from "../dom.js";
import { capitalize, clock } from "../format.js";
import { problemStatus } from "../health.js";
import { poll, refresh } from "../store.js";

function row(finding) {
  return h(
    "li",
    { key: `${finding.kind}/${finding.name}/${finding.label}/${finding.detail}`, "data-item": true, tabindex: -1 },
    h(
      "div.grow",
      h("a", { href: finding.href }, finding.name),
      finding.detail && h("p", capitalize(finding.detail)),
      h("p", h("strong", "Fix: "), finding.fix),
    ),
    badge(finding),
  );
}

export function doctorView({ signal }) {
  const listing = new Listing("findings");
  let [requested, answered, checkedAt] = [0, -1, null];
  const onData = () => ([answered, checkedAt] = [requested, new Date()]);
  const result = poll("doctor", signal, { interval: 600_000, version: () => requested, onData });
  const findings = (data) => {
    const [shown, pager] = listing.paginate(data.findings.map(problemStatus));
    const allClear = h("div.ok", empty("check", "No findings", "Every service would survive the loss of any one node."));
    return [shown.length ? h("ul.rows", shown.map(row)) : allClear, pager];
  };
  return () => {
    const { data, error } = result;
    const isChecking = answered !== requested && !error;
    const onclick = () => {
      requested += 1;
      result.error = null;
      refresh();
    };
    const again = h("button", { onclick, disabled: isChecking }, isChecking ? "Checking…" : "Check again");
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
