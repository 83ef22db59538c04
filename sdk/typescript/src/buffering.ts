/** Buffers Node.js responses without changing what handlers see. */

import type { OutgoingHttpHeaders, ServerResponse as Response } from "node:http";

/** No operation stores a larger body. Buffering stops just beyond it. */
export const BODY_MAX = 1 << 20;

export type HeaderLines = [string, string][];

export interface Message {
  headers: HeaderLines;
  body: Buffer;
}

export function lines(headers: OutgoingHttpHeaders | string[]): HeaderLines {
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

export interface HeldResponse {
  /** Resolves when the response ends or exceeds `BODY_MAX`, or with null if that cannot happen. */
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

/**
 * Koa ends a response without its body once the socket has closed. Such a response has announced
 * a length or, unlike an empty one of Express, has been given a reason phrase.
 */
function mayHaveDroppedBody(res: Response, status: number): boolean {
  if (res.socket?.writable !== false || [204, 205, 304].includes(status)) return false;
  const length = res.getHeader("content-length");
  return length === undefined ? Boolean(res.statusMessage) : Number(length) > 0;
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
    if (ended && !bytes && mayHaveDroppedBody(res, status)) return resolve(null);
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
  const prototype = Object.getPrototypeOf(res) as object;
  const outerSent = Object.getOwnPropertyDescriptor(res, "headersSent");
  // An outer layer that has kept the original methods can respond past the interceptors.
  const isBypassed = (): boolean =>
    Boolean(outerSent?.get?.call(res) ?? Reflect.get(prototype, "headersSent", res));
  res.once("finish", () => resolve(null));
  // Keeps an error handler from appending its page to a partial response.
  const isSent = (): boolean => status !== 0 || isBypassed();
  Object.defineProperty(res, "headersSent", { configurable: true, get: isSent });

  /** Returns whether a response can still be sent. */
  function restore(headers: HeaderLines): boolean {
    Object.assign(res, { writeHead, flushHeaders, write, end, destroy });
    revealClose();
    // The journal holds a response inside the middleware's hold.
    if (outerSent) Object.defineProperty(res, "headersSent", outerSent);
    else Reflect.deleteProperty(res, "headersSent");
    if (isBypassed()) return false;

    for (const name of res.getHeaderNames()) res.removeHeader(name);
    setHeaders(res, headers);
    return true;
  }

  return {
    response,
    forward(headers: HeaderLines): void {
      if (!restore(headers)) return;
      res.statusCode = status;
      if (ended) res.end(Buffer.concat(chunks));
      else if (destroyed) res.destroy();
      else if (res.write(Buffer.concat(chunks))) res.emit("drain");
    },
    replace(respond: () => void): void {
      if (!restore(outerHeaders)) return;
      res.statusMessage = "";
      respond();
      // The handler may still be writing.
      res.on("error", () => undefined);
    },
  };
}
