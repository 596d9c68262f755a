const fs = require("node:fs");

// Serves Vite's output as single-page applications are served: a path without a file gets the page.
module.exports = (request, response, release) => {
  const asset = request.url.match(/^\/(site\/assets\/[\w-]+\.js)$/)?.[1];
  const [file, type] = asset && fs.existsSync(asset) ? [asset, "text/javascript"] : ["site/index.html", "text/html"];
  response.writeHead(200, { "Content-Type": type, "X-Release": release }).end(fs.readFileSync(file));
};
