// What the page uses of the types of the packages api and monitor.

interface Session { token: string; moves: boolean }

interface Member { node: number; name: string; addr: string; state: string; role?: string; cause?: string }

interface Cluster {
  name: string;
  self: number;
  init_node?: number;
  quorum: boolean;
  serving: boolean;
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
  nodes: number[] | null;
  failures?: { service: string; count: number }[];
}

interface ServiceEvent {
  time: string;
  service: string;
  node: number;
  kind: "failed" | "left" | "placed";
  cause?: string;
  count?: number;
}

interface Finding { level: "critical" | "warning" | "notice"; node?: number; what: string; todo?: string }

interface Disk { dir: string; bytes: number; free_bytes: number }

/** The report of web/health.go. */
interface Health {
  findings: Finding[];
  nodes: Record<number, { disks?: Disk[]; services: { name: string; active: string; exited?: boolean }[] | null }>;
}

interface Target { service?: string; node?: number; all?: boolean }

/** What the sections get from the app. */
interface View {
  feed: Feed;
  health?: Health;
  /** The session may change the cluster and read logs. */
  moves: boolean;
  /** Shows a dialog, or none. */
  open(dialog?: Child): void;
  /** Announces an action, and then its result. */
  act(progress: string, action: () => Promise<string>): void;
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
  service_events: ServiceEvent[] | null;
  events?: Transition[] | null;
  [card: `card/${number}`]: Card;
  [history: `history/${number}`]: Samples;
}

type Child = import("preact").ComponentChildren;
