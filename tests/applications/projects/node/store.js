const fs = require("node:fs");

const migrations = [
  () => fs.mkdirSync("data/notes"),
];

exports.schema = () => (fs.existsSync("data/schema") ? Number(fs.readFileSync("data/schema", "utf8")) : 0);

exports.migrate = () => {
  for (let done = exports.schema(); done < migrations.length; done++) {
    migrations[done]();
    fs.writeFileSync("data/schema", String(done + 1));
  }
};

exports.write = async (key, note) => {
  await fs.promises.writeFile(`data/notes/${key}`, note);
};

exports.read = (key) =>
  fs.promises.readFile(`data/notes/${key}`, "utf8").catch((error) => {
    if (error.code === "ENOENT") return null;
    throw error;
  });
