// Replies with the request's path, through libuv's pool or a worker thread. For compare.py.
const { Worker } = require("worker_threads");
const zlib = require("zlib");
const echo = "const w = require('worker_threads'); w.parentPort.postMessage(w.workerData)";

require("http").createServer(({ url }, response) => {
  const reply = (text) => response.end(text);
  if (url.endsWith("00")) new Worker(echo, { eval: true, workerData: url }).on("message", reply);
  else zlib.gzip(url, (_, packed) => zlib.gunzip(packed, (_, text) => reply(text)));
}).listen(process.argv[2], "127.0.0.1");
