package image

// hasNewerState reports whether the process has state of its memory or threads that readers before version 5 would
// lose.
func (p *Process) hasNewerState() bool {
	return p.VdsoCopy != 0
}
