package lifecycle

// Answer is what the home node knows after it has tried to signal a command.
type Answer int

const (
	// Unanswered means that the signal may or may not have arrived.
	Unanswered Answer = iota
	// Delivered means that the process existed and got the signal.
	Delivered
	// Gone means that the process has exited, or that its node was declared dead.
	Gone
)

// ReleasesParent reports whether the parent of a killed caller may learn of its end. The delivery of SIGKILL is not
// enough, because the process completes its current write.
func (a Answer) ReleasesParent() bool { return a == Gone }
