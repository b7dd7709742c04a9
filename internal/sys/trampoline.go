package sys

// Trampoline describes a minimal program that enters a directory and executes another program, with its own
// environment and all of its arguments but the first.
//
// It must have its own file as descriptor FD. It first waits for a shared flock(2) on that file. From then on, the
// file's offset holds its state.
type Trampoline struct {
	FD       int
	Dir      string
	Files    []string // the candidates, in order
	Searched bool     // skip the candidates that are not files or are denied, as execvp(3) does
	Shell    bool     // pass a file of unknown format to /bin/sh

	// A failure is also written to ReportFD, unless that is 0: ReportTag, the errno as 32 big-endian bits, and then
	// ChdirReport or ExecReport.
	ReportFD                int
	ReportTag               byte
	ChdirReport, ExecReport []byte
}

// The states of a Trampoline. The errno of a failure is added to its state.
const (
	TrampolineNew         = iota << 8 // in any other state, the program exits at once
	TrampolineStarted                 // the other program may have run
	TrampolineChdirFailed             // the exit status is 126
	TrampolineExecFailed              // the exit status is 127
	TrampolineCanceled
)
