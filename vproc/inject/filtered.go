package inject

import "cmp"

// Filtered is Call in an occupied process for a call that the seccomp filters of the thread are to judge, as if its
// program had made it.
func (t *Thread) Filtered(what string, nr int, args ...any) (int64, error) {
	if err := t.tracee().SetOptions(t.p.options()); err != nil {
		return 0, err
	}
	value, err := t.Call(what, nr, args...)
	return value, cmp.Or(err, t.tracee().SetOptionsUnfiltered(t.p.options()))
}
