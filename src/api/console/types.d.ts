// The types that only the console uses. responses.d.ts has those of the admin API.

interface Authorization {
  url: string;
  state: string;
  nonce: string;
  verifier: string;
}

type Cluster = ClusterView & { replication: Replication };

type Maybe<T> = T | null | undefined;

/** Content of an element. Strings are always text, and empty values are skipped. */
type Child = Node | string | number | false | null | undefined | Child[];

interface PageContext {
  admin: AdminIdentity;
  /** The query in the URL's fragment. */
  params: Record<string, string>;
  /** Renders the data that is already loaded. */
  redraw(): void;
  /** Loads the data again. */
  refresh(): void;
  /** False once the user has left the page. */
  isOpen(): boolean;
  /** False while the latest refresh is overdue or has failed. */
  isLive(): boolean;
}

/** Loads a page's data and returns the function that renders it. Called on every refresh. */
type PageLoader = () => Promise<() => Child>;
