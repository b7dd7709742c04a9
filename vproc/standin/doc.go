// Package standin creates a process with the same identity (proc.Place) as its surrogate on another node: the same
// PID, parent, process group and session.
//
// The parent and the group and session leaders do not exist on this node, so placeholder processes (stand-ins) hold
// their PIDs. A placeholder is a minimal process of a few KiB (sys.Hollow) that only holds a PID and executes
// requests. Placeholders reproduce the original parent, group and session relationships, so getppid, orphaned process
// groups and the controlling terminal behave as on the home node.
//
// The spawn daemon creates the root placeholder, from which all others inherit the users' mount namespace and seccomp
// filter. Maker.Create first creates the missing relatives and the process itself as placeholders. It then instructs
// the process to assume the command's descriptors, limits and credentials and to execute a trampoline. When a
// represented process arrives on this node, its placeholder is converted in the same way. A session leader, or a
// process whose parent on the home node is init, is a child of the local PID 1, which reports its exit. Other exits
// are reported by the parent placeholder and by Config.Exited.
//
// A placeholder exists as long as a real process uses its PID as parent, group or session. It exits as soon as the
// represented process does (Maker.Gone), and init adopts its children, as on the home node. A session leader leaves a
// successor through which more processes can join the session. A restarted daemon takes over the placeholders
// that are still needed (Maker.Adopt).
//
// Placeholders also represent the children that a migrated process left behind, so that it can wait for them (Family).
// A placeholder that must forward signals is handed over to the caller (Maker.Yield).
//
// If the session already has surrogates or real processes on this node, one of its surrogates creates the first
// placeholder (graft.go).
//
// A job that this node adopts is built from placeholders as a whole (job*.go). Maker.ReserveID holds an ID that
// an adopted process uses on another node.
//
// Processes that share pages since fork(2) are made from placeholders that have inherited these pages (template.go).
//
// One goroutine reads reports and one terminates unused placeholders; Close waits for both. Maker.mu is held while
// placeholders execute a few batches of requests, each limited to orderTime, and while a template is filled. ended.mu
// is a leaf lock, so reporting an exit never blocks.
//
// Creation fails if the command does not fit in the arena (sys.ArenaSize) or the number of placeholders would exceed
// maxStandIns.
//
// The package must never use a PID held by another process, or give a program control of a placeholder (exec closes
// its files). It must never let a user's process be traced before its program runs; until then, the process has a
// permitted capability that its user lacks (sys.Guard).
package standin
