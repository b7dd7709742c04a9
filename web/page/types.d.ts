// What the page uses of the types of the packages api and monitor.

interface Session { token: string; moves: boolean }

interface Member { node: number; name: string; addr: string; state: string; role?: string; cause?: string }

interface Cluster {
  name: string;
  self: number;
  init_node?: number;
  quorum: boolean;
  serving: boolean;
  advice?: string;
  cause?: string;
  nodes: Member[];
}

interface Process { pid: number; uid: number; state: string; cpu: number; rss: number; command: string }

/** A process, and where it runs. */
interface Placed extends Process { node: number }

interface Card {
  /** If it is set, nothing else is. */
  error?: string;
  version: string;
  load: number;
  cpus: number;
  mem_total: number;
  mem_available: number;
  links?: { name: string; state: string; speed_mbit?: number; why?: string }[];
  problems?: { wrong: string; todo?: string }[];
  processes?: Process[];
  omitted?: number;
}

interface Samples { end: number; step: number; load: number[] | null; memory: number[] | null }

interface Transition { transition: number; time: string; node: number; to?: string; cause: string }

interface Mounts {
  root?: { node: number; outside?: boolean; cfs?: boolean; ceph?: boolean; device?: string; hosts: string[] | null };
  mounts?: { dir: string; kind: string; source: string; node: number; shared?: { tenure?: number } }[];
  mirrors?: { dir: string; outdated?: number; resync?: number; legs: { node: number; failed?: boolean }[] }[];
}

interface Services {
  units: Record<string, { place: string; address?: string }> | null;
  held: Record<string, number[]> | null;
  started?: Record<string, Record<number, string>>;
}

interface Ports {
  director?: number;
  addresses?: string[];
  registered: { proto: string; first: number; last: number }[] | null;
  servers: { proto: string; port: number; node: number; weight: number; failing?: boolean; active: number }[] | null;
}

/** The values of web/feed.go. An answer has those that have changed. */
interface Feed {
  cursor: string;
  now: number;
  cluster: Cluster;
  storage: Mounts;
  services: Services;
  ports: Ports;
  events?: Transition[] | null;
  [card: `card/${number}`]: Card;
  [history: `history/${number}`]: Samples;
}

type Child = import("preact").ComponentChildren;
