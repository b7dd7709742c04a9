package image

import (
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// A job is a Set that leaves its node for good: the target adopts it, and the source may then be switched off. Take
// therefore refuses a member that would need a relay, a served file, a device or shared memory of the source.

// InJob reports whether the process migrates as a member of a job.
func (p *Process) InJob() bool { return len(p.Job) > 0 }

// copiesShared reports whether a file in /dev/shm is copied like any other unlinked file. That applies in a job to a
// file without a name, such as a semaphore of Python's multiprocessing module. link is in /proc, and name is its
// content, which can say "deleted" for a file that has got a name on another node.
func (s *Snapshot) copiesShared(link, name string) bool {
	var st unix.Stat_t
	return s.InJob() && strings.HasPrefix(name, shmDir) && strings.HasSuffix(name, " (deleted)") &&
		(unix.Stat(link, &st) != nil || st.Nlink == 0)
}

// isJobStream reports whether a file is a pipe of the command that a job descends from.
func (s *Snapshot) isJobStream(f *openFile) bool {
	return s.InJob() && s.streams != nil && strings.HasPrefix(f.link, "pipe:") &&
		slices.Contains(s.streams.Pipes[:], f.inode)
}
