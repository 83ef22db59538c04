// A connect-es service. usage: connect_server.cjs HOST PORT http|http2
const { Code, ConnectError } = require("@connectrpc/connect");
const { connectNodeAdapter } = require("@connectrpc/connect-node");
const Payments = require("./service.cjs");

const [host, port, transport] = process.argv.slice(2);
const executions = new Map();

// The request is empty, or the code with which the key's first execution fails.
function execute(request, context) {
  const key = context.requestHeader.get("idempotency-key");
  executions.set(key, (executions.get(key) ?? 0) + 1);
  context.responseTrailer.set("receipt", "r1");
  if (request.value && executions.get(key) === 1) throw new ConnectError("déclinée", Code[request.value]);
  return { value: `charge ${Math.random()}` };
}

const routes = (router) =>
  router.service(Payments, {
    charge: execute,
    count: (request) => ({ value: String(executions.get(request.value) ?? 0) }),
    async *statement(request, context) {
      yield execute(request, context);
      yield { value: "last" };
    },
  });

require(`node:${transport}`).createServer(connectNodeAdapter({ routes, compressMinBytes: 0 })).listen(port, host);
