//go:build !amd64

package sys

// Hollow is the executable file of a hollow process; this processor has none yet.
func Hollow() []byte { return nil }

// Idle is the executable file of a process that does nothing; this processor has none yet.
func Idle() []byte { return nil }

// Program returns the executable file; this processor has none yet.
func (*Trampoline) Program() []byte { return nil }
