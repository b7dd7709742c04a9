// Package launch implements load levelling at exec time: a registered program (package loadlist) starts on a node with
// spare capacity.
//
// fanotify(7) blocks a process inside execve(2) when it opens a marked file. If this node has an idle CPU, the process
// continues immediately. If another node is better, the package requests a ptrace(2) stop and unblocks the process.
// The process then stops before the program's first instruction, when a parent blocked in vfork(2) has already
// resumed, and migrates like any other process (Config.Move). If any step fails, the program runs locally. See
// docs/decisions/0038-levelling-at-exec.md for the rationale.
//
//	marks.go      the marked files
//	launcher.go   the handling of one execve
//	command.go    the command being executed, and whether it may migrate
//	jobs.go       node selection, and the programs counted in it
//
// One goroutine reads events and answers those for processes that stay local. There is also one goroutine per
// migrating process and per running job. Close waits for all of them. marks.mu is held during path lookups and never
// by a goroutine that answers events. jobs.mu and logMu are leaf locks.
//
// At most maxLeaving processes migrate concurrently, each blocked for up to holdTime and frozen for up to moveTime.
// The package tracks maxJobs jobs and the run times of maxPrograms programs. Arguments and environment are limited to
// maxWords bytes.
//
// The package must never deny an execve, block an execve started by the daemon itself (which waits for it in vfork),
// or migrate a program that has started running.
package launch
