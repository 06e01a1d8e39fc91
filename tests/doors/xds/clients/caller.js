// `node caller.js TARGET PARALLEL TIMEOUT`: what caller.py does, with grpc-js.
const grpc = require("@grpc/grpc-js");
require("@grpc/grpc-js-xds").register();

const PAUSE_MS = 20;
const [target, parallel, timeout] = process.argv.slice(2);
const client = new grpc.Client(target, grpc.credentials.createInsecure());

function call() {
  const deadline = Date.now() + timeout * 1000;
  client.makeUnaryRequest("/example.Hello/Who", Buffer.from, String, "", { deadline }, (error, address) => {
    console.log("call", error ? `failed ${grpc.status[error.code]} ${error.details}` : address);
    setTimeout(call, PAUSE_MS);
  });
}

for (let number = 0; number < parallel; number++) call();
