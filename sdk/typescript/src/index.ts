export { Client, type ClientOptions } from "./client.js";
export {
  FinalError,
  IndeterminateError,
  InProgressError,
  KeyReusedError,
  LeaseLostError,
  NothingSent,
  NotRecordedError,
  NotReplayableError,
  OncegateError,
  type Problem,
  SerializationError,
  UnavailableError,
} from "./errors.js";
export type { ErrorRule } from "./failures.js";
export type { Outcome, RunOptions, SerializedRunOptions, Serializer } from "./job.js";
export type { Json, Jsonified } from "./json.js";
export { encodeKey, type Key } from "./keys.js";
export type { Grant } from "./lease.js";
