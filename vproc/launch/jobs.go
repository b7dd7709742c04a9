package launch

import (
	"context"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/sys"
	"ssi/vproc/balance"
	"ssi/vproc/loadlist"
)

const (
	maxJobs, maxPrograms = 1024, 4096
	// briefTime is about what a move costs the two nodes.
	briefTime = 30 * time.Millisecond
)

// jobs is the programs that were placed. Most of a build end between two reports of a node, and the next one belongs
// where the last has ended.
type jobs struct {
	mu      sync.Mutex
	chooser balance.Chooser
	of      map[int]*job                    // by PID
	ended   []*job                          // lately, the oldest first
	longest map[loadlist.File]time.Duration // of the last runs of a program
}

// job is one process.
type job struct {
	*balance.Placement
	program      loadlist.File
	begun, ended time.Time
}

// begin chooses the node of a process; nil: there are too many to count, or it has ended. runs must follow.
func (s *jobs) begin(ctx context.Context, tasks *sync.WaitGroup, h held, t balance.Table, self id.Node) *job {
	s.mu.Lock()
	defer s.mu.Unlock()
	pid := h.pid
	j := s.of[pid]
	if j != nil { // it executes one program after another
		s.end(j)
	} else {
		if len(s.of) == maxJobs {
			return nil
		}
		fd, err := unix.PidfdOpen(pid, unix.PIDFD_NONBLOCK)
		if err != nil {
			return nil
		}
		tasks.Go(func() { s.await(ctx, pid, os.NewFile(uintptr(fd), "pidfd")) })
	}
	now := time.Now()
	j = &job{Placement: s.chooser.Choose(s.without(t, now), self, now), program: h.program}
	s.of[pid] = j
	return j
}

// runs tells where a job has begun. It may be nil.
func (s *jobs) runs(j *job, on id.Node) {
	if j == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	j.Node, j.begun = on, time.Now()
	j.Begun(j.begun)
}

// await waits for the end of a process, which is that of its surrogate if it has left.
func (s *jobs) await(ctx context.Context, pid int, pidfd *os.File) {
	defer func() { _ = pidfd.Close() }()
	defer context.AfterFunc(ctx, func() { _ = pidfd.Close() })()
	if raw, err := pidfd.SyscallConn(); err == nil {
		_ = raw.Read(func(fd uintptr) bool { return sys.Events(int(fd), unix.POLLIN) != 0 })
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.end(s.of[pid])
	delete(s.of, pid)
}

func (s *jobs) end(j *job) {
	j.Ended()
	var took time.Duration
	if j.ended = time.Now(); !j.begun.IsZero() {
		s.ended, took = append(s.ended[max(0, len(s.ended)+1-maxJobs):], j), j.ended.Sub(j.begun)
	}
	if len(s.longest) == maxPrograms {
		clear(s.longest)
	}
	s.longest[j.program] = max(took, s.longest[j.program]*7/8)
}

// brief reports whether a program is known to end sooner than it could move.
func (s *jobs) brief(program loadlist.File) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	took, known := s.longest[program]
	return known && took < briefTime
}

// without is a table without the jobs that it shows and that have ended since.
func (s *jobs) without(t balance.Table, now time.Time) balance.Table {
	t = slices.Clone(t)
	s.ended = slices.DeleteFunc(s.ended, func(j *job) bool {
		i := slices.IndexFunc(t, func(l balance.Load) bool { return l.Node == j.Node })
		shown := i >= 0 && j.begun.Before(t[i].At) && t[i].At.Before(j.ended) && now.Sub(j.ended) < balance.MaxAge
		if shown && t[i].Running > 0 {
			t[i].Running--
		}
		return !shown
	})
	return t
}
