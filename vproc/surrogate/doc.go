// Package surrogate manages the local representative of a process that runs on another node. A surrogate is the
// original task, now running sys.Idle. It has at most four pages, and only those descriptors that may hold locks. It
// preserves the process's parent, process group and session.
//
// The surrogate's program does nothing. Hold traces it with ptrace(2), intercepts its signals, and makes it execute
// the few calls that only it can make: stopping, waiting for its children and exiting. Its parent sees an ordinary
// child. The surrogate and all injected calls, except those of Fork, run with the user's privileges.
//
// A Handoff lets Hold take over from the thread that made the process a surrogate, with no untraced moment.
//
// If its tracer dies, the surrogate stays asleep or stopped until the next tracer attaches. In the meantime, a signal
// handler keeps its signals pending; see keptSignals.
//
// Each Process has one goroutine on a dedicated thread until the surrogate exits or is released. Process.turn is held
// while executing a request. The timer of ShedSoon makes one request. Process.mu is a leaf lock.
//
// Only x86-64 is supported. At most maxSignals unread signals are queued.
//
// The package must treat a surrogate's memory as input from its user, and must never act as root based on it.
package surrogate
