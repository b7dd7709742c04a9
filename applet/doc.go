// Package applet implements the user commands.
//
// Table lists a cobra.Command constructor for each command. Main selects an entry by the program name (a link such
// as /usr/bin/onnode) or by the first argument (`ssi onnode`), and constructs only that command to keep startup
// fast. A command is a thin client of the local node daemon, through internal/api; it never connects to another
// node. Env holds a command's external dependencies, so tests can run it in-process.
//
// All commands write results to stdout, and everything else to stderr as one line `NAME: what: why: what to do`. The
// exit status is 0 for success, 1 for failure and 2 for a usage error; commands that run a program return its
// status. `--json` selects machine-readable output. Help has a synopsis, description, options, exit status, examples
// and "see also"; the man pages are generated from the same text.
//
// The package has no state and no locks. Goroutines exist only while onall and onclass run commands on several
// nodes, and exit with the command. Calls to the daemon time out after CallTimeout; watches run until the user stops
// them.
//
// The package must never do the daemon's work (make decisions, retry writes, keep state), accept a secret as an
// argument, or import a daemon.
package applet
