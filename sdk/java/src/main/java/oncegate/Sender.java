package oncegate;

/** Makes one try of a call. All durations and times in this package are in nanoseconds. */
interface Sender {
  /** Throws Unavailable if there was no reply. The call may or may not have been applied then. */
  Reply send(String path, byte[] body, long timeout);
}
