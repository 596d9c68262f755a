const fs = require("node:fs");
const http = require("node:http");
const { text } = require("node:stream/consumers");
const { WebSocketServer } = require("ws");
const store = require("./store");

const release = fs.readFileSync("RELEASE", "utf8").trim();

async function handle(request) {
  if (request.url === "/") return [200, JSON.stringify({ schema: store.schema() })];
  const key = request.url.match(/^\/notes\/([\w-]+)$/)?.[1];
  if (!key) return [404, "no such page"];
  if (request.method === "POST") {
    await store.write(key, await text(request));
    return [201, ""];
  }
  const note = await store.read(key);
  return note === null ? [404, "no such note"] : [200, note];
}

const server = http.createServer(async (request, response) => {
  const [status, body] = await handle(request).catch((error) => [500, error.message]);
  response.writeHead(status, { "X-Release": release }).end(body);
});

new WebSocketServer({ server }).on("connection", (socket) => {
  socket.on("message", () => socket.send(release));
  socket.on("error", console.error);
});

// As in most servers, this waits for every connection, WebSockets included.
process.on("SIGTERM", () => server.close(() => process.exit(0)));

store.migrate();
server.listen(3000);
