// The routes of all services, and the certificate of each of their hosts.

import {
  badge,
  card,
  empty,
  errorLine,
  fullTime,
  link,
  Listing,
  loading,
  muted,
  notice,
  pageHeader,
} from "../components.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { load, may, poll } from "../store.js";

const INTERVAL = 3000;
const PAGE_SIZE = 20;
const STATES = {
  off: { tone: "idle", label: "No TLS" },
  pending: { tone: "busy", label: "Pending" },
  valid: { tone: "ok", label: "Valid" },
  "renewal-failed": { tone: "warn", label: "Renewal failed" },
  failed: { tone: "bad", label: "Failed" },
  expired: { tone: "bad", label: "Expired" },
};
const ISSUERS = { auto: "ACME", internal: "Internal CA" };

const status = ({ state }) => STATES[state] ?? { tone: "idle", label: state };
const issuer = ({ tls }) => ISSUERS[tls] ?? tls.replace(/^secret:/, "Secret ");

const ROUTE_COLUMNS = [
  {
    title: "URL",
    cell: (route) => [h("strong.breakable", route.url), errorLine(route.unserved && "No task serves it")],
    sort: (route) => route.host + route.path,
  },
  {
    title: "Service",
    cell: ({ service }) => link("services", service.id, service.name),
    sort: (route) => route.service.name,
  },
  { title: "Tasks", cell: ({ tasks }) => `${tasks.serving}/${tasks.desired}`, sort: (route) => route.tasks.serving },
  {
    title: "Certificate",
    cell: (route) => badge(status(route.certificate)),
    sort: (route) => route.certificate.state,
  },
];

const CERTIFICATE_COLUMNS = [
  {
    title: "Host",
    cell: ({ host, error, next_attempt }) => [
      h("strong.breakable", host),
      errorLine(error),
      error && next_attempt && h("div.muted", "Next attempt: ", fullTime(next_attempt)),
    ],
    sort: (item) => item.host,
  },
  {
    title: "Status",
    cell: (item) => badge(status(item)),
    sort: (item) => item.state,
  },
  { title: "Issuer", cell: issuer, sort: issuer },
  { title: "Expires", cell: (item) => muted(fullTime(item.not_after)), sort: (item) => item.not_after ?? "" },
];

/** Return one row for each host with TLS. Its routes share a certificate. */
function certificatesOf(routes) {
  const secure = routes.filter((route) => route.certificate.state !== "off");
  return [...Map.groupBy(secure, (route) => route.host)].map(([host, shared]) => ({
    ...shared[0].certificate,
    host,
    services: shared.map((route) => route.service.name),
  }));
}

function showInternalRoot() {
  const root = load("internal-ca");
  const body = () => [
    h("p", "Clients of routes with ", h("code", "tls=internal"), " must trust this certificate."),
    root.data
      ? h(
          "div.mono.pem",
          root.data.certificate.split("\n").map((line) => h("div", line)),
        )
      : loading(root.error),
  ];
  openDialog({ title: "Internal CA", body });
}

function acmeAccount({ directory, email, agreed }) {
  if (!agreed)
    return ["To order certificates, accept the CA’s terms with ", h("code", "swarmpy swarm update --acme-agree"), "."];
  return `Certificates are ordered from ${directory}${email ? `, with the contact ${email}` : ""}.`;
}

export function routesView({ signal }) {
  const routeListing = new Listing("routes", PAGE_SIZE);
  const certificateListing = new Listing("certificates", PAGE_SIZE);
  const result = poll("routes", signal, { interval: INTERVAL });
  let acme = null;

  function routesCard(routes) {
    const table = routeListing.table(routes, {
      columns: ROUTE_COLUMNS,
      key: (route) => route.url,
      text: (route) => [route.url, route.service.name, status(route.certificate).label],
      whenEmpty: empty(
        "routes",
        "No routes",
        "Give a service a host name with ",
        h("code", "swarmpy service update --route-add HOST SERVICE"),
        ".",
      ),
    });
    return h("section.card", { "aria-label": "Routes" }, table);
  }

  function certificatesCard(certificates) {
    const uses = (tls) => certificates.some((item) => item.tls === tls);
    const showsAccount = uses("auto") && may("admin");
    if (showsAccount) acme ??= poll("acme", signal, { interval: INTERVAL });
    certificateListing.query = routeListing.query; // one filter for both tables
    return card(
      "Certificates",
      uses("internal") && h("button", { onclick: showInternalRoot }, "Internal CA"),
      certificateListing.table(certificates, {
        columns: CERTIFICATE_COLUMNS,
        key: (item) => item.host,
        text: (item) => [item.host, status(item).label, issuer(item), item.services],
      }),
      showsAccount && acme.data && h("footer.muted.breakable", acmeAccount(acme.data)),
    );
  }

  return () => {
    const { data, error } = result;
    const certificates = certificatesOf(data?.routes ?? []);
    return [
      pageHeader({ title: "Routes", actions: routeListing.filterBox() }),
      data && error && notice("warn", `This list may be out of date: ${error}`),
      data ? routesCard(data.routes) : h("div.card", loading(error)),
      certificates.length > 0 && certificatesCard(certificates),
    ];
  };
}
