//go:build !amd64

package sys

// holderProgram returns the executable file for StartHolder; this processor has none yet.
func holderProgram() []byte { return nil }
