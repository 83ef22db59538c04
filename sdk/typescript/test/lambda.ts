/** Stands for API Gateway in front of a function's handler. */

import { createServer, type Server } from "node:http";
import { createRequire } from "node:module";
import { buffer } from "node:stream/consumers";

import type { Express } from "express";

interface Reply {
  statusCode: number;
  headers?: Record<string, string>;
  multiValueHeaders?: Record<string, string[]>;
  body: string;
}

export type Invoke = (path: string, headers: object, body: Buffer | string) => Promise<Reply>;

const require = createRequire(import.meta.url);

/** `adapter` names a package, and `version` the format of the events. */
export function lambda(adapter: string, app: Express, version = "2.0"): Invoke {
  const handler = require(adapter)(adapter.startsWith("@codegenie") ? { app } : app);
  return (target, headers, body) => {
    const [path, rawQueryString = ""] = target.split("?");
    const content = { headers, body: Buffer.from(body).toString("base64"), isBase64Encoded: true };
    const identity = { sourceIp: "127.0.0.1" };
    const http = { method: "POST", ...identity };
    const event =
      version === "2.0"
        ? { version, rawPath: path, rawQueryString, requestContext: { http } }
        : { httpMethod: "POST", path, requestContext: { identity } };
    return handler({ ...event, ...content }, {});
  };
}

export function apiGateway(invoke: Invoke): Server {
  return createServer(async (req, res) => {
    const reply = await invoke(String(req.url), { ...req.headers }, await buffer(req));
    res.writeHead(reply.statusCode, { ...reply.headers, ...reply.multiValueHeaders });
    res.end(reply.body);
  });
}
