// A site for tests/e2e/apps/releases. FAULT lists what it does wrong or unusually, separated by
// spaces.
const fs = require("fs");
const http = require("http");

const has = (fault) => (process.env.FAULT || "").split(" ").includes(fault);
const version = process.env.VERSION;
const STARTUP_MS = 12000;
const LIFETIME_MS = 3000;
const SLUGGISH_MS = 2500;
let carts = 0;
let isPoisoned = false;

// Responds with the status that the service `cache` gives, which runs this file too.
function askCache(send) {
  const request = http.get(`http://cache/${has("poisons") ? "poison" : "entry"}`);
  request.on("response", (reply) => send(reply.resume().statusCode, version));
  request.on("error", () => send(502, version));
}

function respond(request, response) {
  const send = (status, body, headers = { "content-type": "text/html" }) => response.writeHead(status, headers).end(body);
  const status = ["400", "404", "500"].find(has);

  if (status) return send(Number(status), version);
  if (has("warms-up") && process.uptime() * 1000 < STARTUP_MS) return send(503, version);
  if (has("sluggish")) return setTimeout(send, SLUGGISH_MS, 200, version);
  if (has("empty")) return send(200, "");
  if (has("loop")) return send(302, "", { location: "/" });
  if (request.url === "/peer") return send(200, request.socket.remoteAddress);
  if (request.url === "/?page=x") return send(500, version);
  if (request.url === "/cached") return askCache(send);
  if (request.url === "/poison") isPoisoned = true;
  if (isPoisoned) return send(500, version);
  if (has("flaky") && request.url === "/cart" && ++carts % 3 === 0) return send(500, version);
  if (has("localized") && request.url === "/") return send(302, "", { location: "/en/" });
  if (request.method === "POST") return send(request.url === `/form/${version}` ? 200 : 500, version);
  if (request.url === "/app.js") return send(has("no-script") ? 404 : 200, "run()", {});
  send(200, `${version} <script src="/app.js"></script>`);
}

function serve() {
  if (has("crashes")) process.exit(1);
  if (has("exits")) process.exit(0);
  http.createServer(respond).listen(has("other-port") ? 81 : 80, has("loopback") ? "127.0.0.1" : "0.0.0.0");
}

process.on("SIGTERM", () => process.exit(0));
if (has("second-port")) http.createServer(respond).listen(443);
if (has("fragile")) {
  // It keeps crashing once the test has created this file.
  setInterval(() => fs.existsSync("/trigger/crash") && process.exit(1), LIFETIME_MS);
}
if (has("converts")) {
  console.log("converting the data");
  fs.appendFileSync("/data/conversions", `${version}\n`);
}

if (has("waits")) {
  // The test decides when the migration is over.
  const timer = setInterval(() => {
    if (!fs.existsSync("/data/done")) return;
    clearInterval(timer);
    serve();
  }, 100);
} else {
  setTimeout(serve, has("slow") ? STARTUP_MS : 0);
}
