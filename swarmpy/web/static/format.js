// Numbers, sizes and times as text.

import { store } from "./store.js";

export const number = (value) => value.toLocaleString("en");
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
export const sum = (rows, value) => rows.reduce((total, row) => total + (value(row) ?? 0), 0);
export const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1);
export const rounded = (value) => String(Number(value.toPrecision(value >= 1000 ? 6 : 3)));
export const withoutDigest = (image) => image.split("@")[0];

export function bytes(value) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), units.length - 1);
  const scaled = value / 1024 ** power;
  return `${scaled >= 100 ? Math.round(scaled) : rounded(scaled)} ${units[power]}`;
}

/** Convert nanoseconds or an RFC 3339 time to a Date. */
export const toDate = (time) => new Date(typeof time === "number" ? time / 1e6 : time);
export const clock = (date) => date.toTimeString().slice(0, 8);

/** The name of the browser's zone, in which all times are shown. */
export const zone = (date = new Date()) =>
  new Intl.DateTimeFormat("en", { timeZoneName: "short" }).formatToParts(date).at(-1).value;

export function dateAndTime(date) {
  const day = [date.getFullYear(), date.getMonth() + 1, date.getDate()].map((part) => `${part}`.padStart(2, "0"));
  return `${day.join("-")} ${clock(date)} ${zone(date)}`;
}

/** The local time, with its day unless that is today. */
export function dayAndTime(date) {
  if (date.toDateString() === new Date().toDateString()) return clock(date);
  return `${date.toLocaleDateString("en", { month: "short", day: "numeric" })} ${clock(date)}`;
}

/** Reword an API message for someone without a terminal: use local times, and drop the clauses that mention flags. */
export function prose(message) {
  const clauses = message.split("\n")[0].split(/(?<=[.;:])(?= )|(?=, or )/);
  const text = clauses.filter((clause, index) => index === 0 || !/\s--[a-z]/.test(clause)).join("");
  const local = text.replace(/\d{4}-\d\d-\d\dT[\d:.]+Z/g, (time) => dateAndTime(new Date(time)));
  return capitalize(local.replace(/[.;:]?$/, "."));
}

export function ago(date) {
  const seconds = (Date.now() + store.clockOffset - date) / 1000;
  for (const [unit, size] of [
    ["d", 86400],
    ["h", 3600],
    ["min", 60],
  ]) {
    if (seconds >= size) return `${Math.floor(seconds / size)} ${unit} ago`;
  }
  return seconds < 5 ? "just now" : `${Math.floor(seconds)} s ago`;
}
