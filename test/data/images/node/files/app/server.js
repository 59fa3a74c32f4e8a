// Node's own HTTP server with its defaults: a five-second keep-alive, and no handler for SIGTERM.
const version = process.env.VERSION;

require("http")
  .createServer((request, response) => {
    request.resume().on("end", () => response.end(JSON.stringify({ version, headers: request.headers }) + "\n"));
  })
  .listen(3000);
