// Package launch levels load at exec time: a registered program (package loadlist) begins where there is room.
//
// fanotify(7) holds a process within its execve(2), when it has opened a marked file. If this node has a free CPU, it
// goes on at once. If another is better, it is told to stop by ptrace(2) and let go: so it stops before the first
// instruction of the program, when a parent that has called vfork(2) is free again, and is moved as any process
// (Config.Move). Whatever fails on that way, the program runs here. Why so: docs/decisions/0038-levelling-at-exec.md.
//
//	marks.go      which files are held
//	launcher.go   the way of one execve
//	command.go    what it is going to run, and whether that may leave
//	jobs.go       the choice of a node, and the programs that count for it
//
// Goroutines: one reads the events and answers those that stay; one for each process that is leaving; one for each
// job, until that ends. Close waits for all. Locks: marks.mu, held while paths are looked up, and never by who
// answers; jobs.mu and logMu, leaves.
//
// Limits: maxLeaving processes at a time, each held for holdTime and standing still for moveTime; maxJobs are
// counted, and the times of maxPrograms known; maxWords bytes of arguments and environment.
//
// It must never deny an execve, hold one of this process (which waits for it in vfork), or move a program that has
// begun to run.
package launch
