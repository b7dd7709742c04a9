package boot

import (
	"context"
	"os"

	"ssi/internal/feature"
	"ssi/internal/whole"
)

// relabelMark makes the distribution's init label all files and reboot; see selinux(8).
const relabelMark = "/.autorelabel"

func (b *boot) skipRelabel() string {
	if !feature.SELinuxUnloaded(os.DirFS("/")) {
		return "SELinux is not configured"
	}
	return ""
}

// markRelabel does what the distribution does in a boot with SELinux disabled. ssi loads no policy, so new files get
// no labels, and confined programs could not use them after the next boot with one.
func (b *boot) markRelabel(context.Context, func(string)) (string, error) {
	const done = "no policy is loaded; boot the distribution with enforcing=0 to relabel"
	if _, err := os.Lstat(relabelMark); err == nil { // it may hold options
		return done, nil
	}
	return done, whole.Write(relabelMark, 0o644, nil)
}
