/** Buffers Node.js requests and responses without changing what handlers see. */

import type { OutgoingHttpHeaders, ServerResponse as Response } from "node:http";

import type { Request } from "express";

/** No operation stores a larger body. Buffering stops just beyond it. */
export const BODY_MAX = 1 << 20;

export type HeaderLines = [string, string][];

interface Message {
  headers: HeaderLines;
  body: Buffer;
}

function lines(headers: OutgoingHttpHeaders | string[]): HeaderLines {
  if (Array.isArray(headers)) {
    return headers
      .flat()
      .flatMap((name, i, all): HeaderLines => (i % 2 ? [] : [[name, all[i + 1]]]));
  }
  return Object.entries(headers).flatMap(([name, values]) =>
    [values ?? []].flat().map((value): [string, string] => [name, String(value)]),
  );
}

export function setHeaders(res: Response, headers: HeaderLines): void {
  for (const [name] of headers) res.removeHeader(name);
  for (const [name, value] of headers) res.appendHeader(name, value);
}

/** Reads the request body and puts it back for the next reader. */
export async function peekRequest(req: Request): Promise<Message> {
  const headers = lines(req.rawHeaders);
  if (!req.headers["transfer-encoding"] && !Number(req.headers["content-length"])) {
    return { headers, body: Buffer.alloc(0) };
  }
  if (req.readableDidRead || req.readableEnded) {
    const decoded = headers.filter(([name]) => name.toLowerCase() !== "content-encoding");
    return { headers: decoded, body: parsedBody(req) };
  }
  const chunks: Buffer[] = [];
  for (let bytes = 0; bytes <= BODY_MAX && (req.readableLength || !req.complete);) {
    if (req.destroyed) throw Object.assign(new Error("request aborted"), { status: 400 });
    if (req.readableLength) {
      bytes += req.readableLength;
      chunks.push(req.read(req.readableLength) as Buffer);
    } else {
      await readableOrClosed(req);
    }
  }
  const body = Buffer.concat(chunks);
  req.unshift(body);
  return { headers, body };
}

function readableOrClosed(req: Request): Promise<void> {
  return new Promise((resolve) => {
    const done = (): void => {
      req.off("readable", done).off("close", done);
      // The stream notices that the listener is gone on the next tick.
      process.nextTick(resolve);
    };
    req.on("readable", done).on("close", done);
  });
}

/** Recovers a body that a parser has consumed, unless parts of it could be missing. */
function parsedBody(req: Request): Buffer {
  const body: unknown = req.body;
  if (Buffer.isBuffer(body)) return body;
  if (body !== undefined && req.is(["json", "+json"])) return Buffer.from(JSON.stringify(body));
  if (typeof body === "string") return Buffer.from(body);
  throw new TypeError("the request body was already read; mount idempotency() before body parsers");
}

export interface HeldResponse {
  /** Resolves when the response ends or exceeds `BODY_MAX`, or with null if it is destroyed. */
  response: Promise<(Message & { status: number }) | null>;
  /** Sends the held response with these headers, and lets the rest of it through. */
  forward(headers: HeaderLines): void;
  /** Discards the held response and calls `respond` to send another. */
  replace(respond: () => void): void;
}

/**
 * Hides a disconnect until the returned function is called. A stream that is piped to `res` would
 * otherwise stop, and the response would never end.
 */
function deferClose(res: Response): () => void {
  const emit = res.emit.bind(res);
  let [isHidden, isClosed] = [true, false];
  // Node.js sets both before it emits the event, and `pipeline` reads them.
  const mark = (closed: boolean): unknown =>
    Object.assign(res, { destroyed: closed, _closed: closed });
  res.emit = (event: string | symbol, ...args: unknown[]): boolean => {
    if (event !== "close" || !isHidden) return emit(event, ...args);
    mark(false);
    return (isClosed = true);
  };
  return () => {
    if (isHidden && isClosed) {
      mark(true);
      process.nextTick(emit, "close");
    }
    isHidden = false;
  };
}

/** Intercepts everything that is written to `res`. Until `lost` aborts, it hides a disconnect. */
export function holdResponse(res: Response, lost?: AbortSignal): HeldResponse {
  const revealClose = lost ? deferClose(res) : (): void => undefined;
  lost?.addEventListener("abort", revealClose);
  // eslint-disable-next-line @typescript-eslint/unbound-method -- they are assigned back to `res`
  const { writeHead, flushHeaders, write, end, destroy } = res;
  const outerHeaders = lines(res.getHeaders());
  const chunks: Buffer[] = [];
  let [bytes, status, ended, destroyed] = [0, 0, false, false];
  let resolve: (response: Awaited<HeldResponse["response"]>) => void;
  const response: HeldResponse["response"] = new Promise((done) => (resolve = done));

  function begin(): void {
    // Later middleware, such as a session store, wraps `writeHead` to add its headers.
    if (!status) res.writeHead(res.statusCode);
  }

  function collect([chunk, ...rest]: unknown[], last: boolean): void {
    const callback = [chunk, ...rest].find((argument) => typeof argument === "function");
    if (callback) process.nextTick(callback);
    if (ended) return;
    begin();
    const wasFull = bytes > BODY_MAX;
    const encoding = typeof rest[0] === "string" ? (rest[0] as BufferEncoding) : undefined;
    const data = typeof chunk === "string" ? Buffer.from(chunk, encoding) : chunk;
    if (data instanceof Uint8Array) {
      chunks.push(Buffer.from(data));
      bytes += data.length;
    }
    ended = last;
    if (!wasFull && (ended || bytes > BODY_MAX)) {
      resolve({ status, headers: lines(res.getHeaders()), body: Buffer.concat(chunks) });
    }
  }

  const interceptors = {
    flushHeaders: begin,
    writeHead(code: number, ...rest: (string | string[] | OutgoingHttpHeaders)[]): Response {
      res.statusCode = status ||= code;
      setHeaders(res, lines(rest.find((argument) => typeof argument === "object") ?? {}));
      return res;
    },
    write(...args: unknown[]): boolean {
      collect(args, false);
      return bytes <= BODY_MAX;
    },
    end(...args: unknown[]): Response {
      collect(args, true);
      return res;
    },
    destroy(): Response {
      destroyed = true;
      resolve(null);
      return res;
    },
  };
  Object.assign(res, interceptors);
  const outerSent = Object.getOwnPropertyDescriptor(res, "headersSent");
  // Keeps an error handler from appending its page to a partial response.
  Object.defineProperty(res, "headersSent", { configurable: true, get: () => status !== 0 });

  function restore(headers: HeaderLines): void {
    Object.assign(res, { writeHead, flushHeaders, write, end, destroy });
    revealClose();
    // The journal holds a response inside the middleware's hold.
    if (outerSent) Object.defineProperty(res, "headersSent", outerSent);
    else Reflect.deleteProperty(res, "headersSent");
    for (const name of res.getHeaderNames()) res.removeHeader(name);
    setHeaders(res, headers);
  }

  return {
    response,
    forward(headers: HeaderLines): void {
      restore(headers);
      res.statusCode = status;
      if (ended) res.end(Buffer.concat(chunks));
      else if (destroyed) res.destroy();
      else if (res.write(Buffer.concat(chunks))) res.emit("drain");
    },
    replace(respond: () => void): void {
      restore(outerHeaders);
      res.statusMessage = "";
      respond();
      // The handler may still be writing.
      res.on("error", () => undefined);
    },
  };
}
