package surrogate

// Inspect calls f on the thread that traces the surrogate, while the surrogate is stopped.
func (p *Process) Inspect(f func()) error {
	return p.do(func(*tracee) error {
		f()
		return nil
	})
}
