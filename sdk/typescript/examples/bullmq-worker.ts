/** A BullMQ worker that transfers money once for each ID in the queue `transfers`. */

import { DelayedError, type Job, UnrecoverableError, Worker } from "bullmq";
import {
  Client,
  FinalError,
  type Grant,
  IndeterminateError,
  InProgressError,
  KeyReusedError,
  NothingSent,
  NotReplayableError,
  UnavailableError,
} from "oncegate";

interface Transfer {
  id: number;
  amount: number;
}

const { ONCEGATE_URLS = "", ONCEGATE_API_KEY = "", PROVIDER_URL = "", REDIS_URL } = process.env;
const client = new Client(ONCEGATE_URLS.split(","), { apiKey: ONCEGATE_API_KEY });

async function transfer(amount: number, signal: AbortSignal): Promise<string> {
  const body = JSON.stringify({ amount });
  const response = await fetch(PROVIDER_URL, { method: "POST", body, signal, redirect: "error" });
  if (response.status === 402) throw new FinalError(await response.text(), { type: "Declined" });
  if (response.status === 429) throw new NothingSent("rate limited");
  if (!response.ok) throw new Error(`the provider responded with ${response.status}`);
  return response.text();
}

/** Unlike a timeout or a reset connection, this proves that no money moved. */
function isRefused(error: unknown): boolean {
  return (error as { cause?: { code?: string } }).cause?.code === "ECONNREFUSED";
}

async function handle(job: Job<Transfer>, token?: string): Promise<string | null> {
  const { id, amount } = job.data;
  try {
    const work = (grant: Grant): Promise<string> => transfer(amount, grant.signal);
    return await client.run("transfers", id, { amount }, work, { releaseOn: isRefused });
  } catch (error) {
    if (error instanceof NotReplayableError) return null;
    if (error instanceof InProgressError || error instanceof UnavailableError) {
      // The work was not called, so this does not use up one of the job's attempts.
      await job.moveToDelayed(Date.now() + (error.retryAfterMs ?? 1000), token);
      throw new DelayedError();
    }
    if ([FinalError, KeyReusedError, IndeterminateError].some((kind) => error instanceof kind)) {
      throw new UnrecoverableError((error as Error).message);
    }
    // Another attempt is always safe: if the work may have run, it is indeterminate.
    throw error;
  }
}

const worker = new Worker("transfers", handle, { connection: { url: REDIS_URL }, concurrency: 8 });
process.once("SIGTERM", () => void worker.close().then(() => client.close()));
