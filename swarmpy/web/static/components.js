// Building blocks that the views share.

import { h } from "./dom.js";
import { ago, capitalize, dateAndTime, number, prose, toDate } from "./format.js";
import { icon } from "./icons.js";
import { refresh, store } from "./store.js";

const PAGE_SIZE = 50;

export const badge = ({ tone, label }) => h("span.badge", { class: tone }, label);
export const tag = (text) => h("span.tag", text);
export const muted = (...text) => h("span.muted", text);
export const mono = (...text) => h("span.mono", text);
export const none = () => h("span.none.muted", "—");
export const errorLine = (text) => text && h("div.error-text.breakable", text);
export const stackLink = (name) => (name ? h("a", { href: `#/stacks/${encodeURIComponent(name)}` }, name) : none());

/** Link to a node or service, or show `fallback` if it no longer exists. */
export function link(table, id, fallback = id?.slice(0, 12)) {
  const row = store[table].get(id);
  if (row) return h("a", { href: `#/${table}/${id}` }, row.name);
  return fallback ? muted(fallback) : none();
}

/** Show the first few of `items`, and the number of the others. */
export function inline(items, limit = 6) {
  if (!items.length) return none();
  return h(
    "span.inline",
    items.slice(0, limit),
    items.length > limit && muted(`+${number(items.length - limit)} more`),
  );
}

export function time(value) {
  const date = toDate(value);
  return date > 0 ? h("time", { datetime: date.toISOString(), title: date.toString() }, ago(date)) : none();
}

/** Show an RFC 3339 time in full, with the browser's zone. */
export const fullTime = (value) => (value ? h("time", { datetime: value }, dateAndTime(toDate(value))) : none());

export function pageHeader({ title, parent, status, subtitle, actions }) {
  return h(
    "header.page-header",
    h(
      "div.heading",
      parent && h("a.parent", { href: `#/${parent}` }, capitalize(parent)),
      h("div.title", h("h1", title), status && badge(status)),
      subtitle && h("p.subtitle", subtitle),
    ),
    actions && h("div.actions", actions),
  );
}

export function card(title, aside, ...content) {
  return h("section.card", { key: title, "aria-label": title }, h("header", h("h2", title), aside), content);
}

export function empty(iconName, title, ...text) {
  return h("div.empty", icon(iconName), h("strong", title), text.length > 0 && h("p", text));
}

export const loading = (error) =>
  error ? empty("alert", "Cannot load this", error) : h("div.empty.loading", "Loading…");
/** Like `loading`, for the plan of an action. An error is shown as the reason why the action is not possible now. */
export const checking = (error) => (error ? notice("bad", prose(error)) : loading());
export const notice = (tone, ...text) =>
  h("p.notice", { class: tone }, icon(tone === "ok" ? "check" : "alert"), h("span", text));

/** A horizontal bar. `parts` are [tone, value] pairs. */
export function meter(total, ...parts) {
  const width = (value) => `${total && value ? Math.min(100, Math.max(1, (100 * value) / total)) : 0}%`;
  return h(
    "span.meter",
    { "aria-hidden": "true" },
    parts.map(([tone, value], key) => h("span", { key, class: tone, style: { width: width(value) } })),
  );
}

export function stat(label, value, ...rest) {
  return h(
    "section.card.stat",
    { key: label, "aria-label": label },
    h("h2", label),
    h("p.figure", h("strong", value)),
    h("p", rest),
  );
}

/** A command with a button that copies it. It wraps between words only. */
export function command(text) {
  const words = text.split(" ").map((word, index) => [index > 0 && " ", h("span", word)]);
  async function onclick({ currentTarget: button }) {
    await navigator.clipboard.writeText(text);
    button.title = "Copied";
  }
  const copy = h("button.plain", { type: "button", "aria-label": "Copy the command", onclick }, icon("copy"));
  return h("span.copyable", h("code.command", words), copy);
}

/** A list of [term, description] pairs. */
export const facts = (pairs) =>
  h(
    "dl.facts",
    pairs.map(([term, value]) => h("div", { key: term }, h("dt", term), h("dd", value))),
  );

/** A table whose rows wrap on a narrow screen. Each row is a list of cells. */
export function table(titles, rows, { heading = (title) => h("th", { scope: "col" }, title), attributes } = {}) {
  const cell = (content, index) => h("td", { "data-label": titles[index] }, [content]);
  const body = rows.map((cells, index) => h("tr", attributes?.(index) ?? {}, cells.map(cell)));
  return h("div.scroll", h("table.listing", h("thead", h("tr", titles.map(heading))), h("tbody", body)));
}

/** The filter text, sort order and page of a list. It lives as long as its view. */
export class Listing {
  query = "";
  page = 0;
  sortBy = null;
  descending = false;

  constructor(noun, size = PAGE_SIZE) {
    Object.assign(this, { noun, size });
  }

  set(changes) {
    Object.assign(this, { page: 0 }, changes);
    refresh();
  }

  filterBox() {
    const label = `Filter ${this.noun}`;
    const oninput = (event) => this.set({ query: event.target.value });
    return h(
      "label.filter",
      icon("search"),
      h("input", {
        type: "search",
        value: this.query,
        placeholder: label,
        "aria-label": label,
        spellcheck: "false",
        oninput,
      }),
      h("kbd", { "aria-hidden": "true" }, "/"),
    );
  }

  /** Return the rows whose text contains every word of the filter. */
  filter(rows, textOf) {
    const words = this.query.toLowerCase().split(/\s+/).filter(Boolean);
    if (!words.length) return rows;
    return rows.filter((row) => {
      const text = [textOf(row)].flat(2).join(" ").toLowerCase();
      return words.every((word) => text.includes(word));
    });
  }

  noMatch() {
    return empty("search", `No ${this.noun} match “${this.query}”`);
  }

  /** Return the rows of the current page, and the controls to change it. */
  paginate(rows) {
    const last = Math.max(0, Math.ceil(rows.length / this.size) - 1);
    this.page = Math.min(this.page, last);
    const start = this.page * this.size;
    const shown = rows.slice(start, start + this.size);
    const turn = (label, page) => {
      const exists = page >= 0 && page <= last; // a disabled button would lose the focus
      return h("button", { "aria-disabled": String(!exists), onclick: () => exists && this.set({ page }) }, label);
    };
    const range = `${number(start + 1)}–${number(start + shown.length)} of ${number(rows.length)}`;
    return [
      shown,
      last > 0 && h("div.pager", muted(range), turn("Previous", this.page - 1), turn("Next", this.page + 1)),
    ];
  }

  /**
   * Render a filtered, sorted and paginated table. A column has a `title`, a `cell` function, and optionally
   * a `sort` function that returns a number or string.
   */
  table(rows, { columns, text, whenEmpty, key = (row) => row.id }) {
    if (!rows.length) return whenEmpty;
    const matching = this.filter(rows, text);
    if (!matching.length) return this.noMatch();
    const [shown, pager] = this.paginate(this.#sort(matching, columns));
    const cells = (row) => columns.map(({ cell }) => cell(row));
    const attributes = (index) => ({ key: key(shown[index]), "data-item": true, tabindex: -1 });
    const heading = (_, index) => this.#heading(columns[index]);
    const titles = columns.map(({ title }) => title);
    return [table(titles, shown.map(cells), { heading, attributes }), pager];
  }

  #sort(rows, columns) {
    const value = columns.find((column) => column.title === this.sortBy)?.sort;
    if (!value) return rows;
    const collator = new Intl.Collator("en", { numeric: true });
    const compare = (a, b) => (typeof a === "number" ? a - b : collator.compare(a, b));
    return rows.toSorted((a, b) => compare(value(a), value(b)) * (this.descending ? -1 : 1));
  }

  #heading({ title, sort }) {
    const isSorted = this.sortBy === title;
    const onclick = () => this.set({ sortBy: title, descending: isSorted && !this.descending });
    const order = isSorted && (this.descending ? "descending" : "ascending");
    return h("th", { scope: "col", "aria-sort": order }, sort ? h("button", { onclick }, title) : title);
  }
}
