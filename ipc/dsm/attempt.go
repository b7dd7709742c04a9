package dsm

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/vproc/inject"
)

// attemptPrefix and a thread ID are the path of an attempt.
const attemptPrefix = keeper.RunDir + "/dsm.map."

// attempt is the record of a mapping in progress. If iod is killed, the thread repeats its call, and the next iod
// removes the incomplete mapping. A mapping is inaccessible until the step that also completes the call.
type attempt struct {
	PID, TID int
	Key      Key
	Request  Request
	Others   []uint64 // the addresses of the process's other mappings of the object
}

// loadAttempts returns the attempts of earlier daemons whose threads are repeating their calls.
func loadAttempts() (attempts []*attempt) {
	paths, _ := filepath.Glob(attemptPrefix + "*") // the pattern is valid
	for _, path := range paths {
		a := &attempt{}
		text, err := os.ReadFile(path)
		if err == nil && json.Unmarshal(text, a) == nil && processOf(a.TID) == a.PID && a.waits() {
			attempts = append(attempts, a)
		} else {
			_ = os.Remove(path)
		}
	}
	return attempts
}

// waits reports whether the thread is blocked in a call that maps memory. Otherwise its call may have been completed.
func (a *attempt) waits() bool {
	ctx, cancel := context.WithTimeout(context.Background(), tracerTime)
	defer cancel()
	for range retry.Until(ctx, time.Millisecond, endTime) {
		if c, err := proc.ReadSyscall(a.TID); err != nil || !c.Running {
			return err == nil && (c.Nr == unix.SYS_MMAP || c.Nr == unix.SYS_SHMAT)
		}
	}
	return false
}

// beginAttempt undoes an interrupted attempt of the same call, and records a new one. end takes the new mapping's
// address.
func (o *Object) beginAttempt(pid int, t *inject.Thread, r Request) (end func(at uint64)) {
	a := &attempt{PID: pid, TID: t.TID, Key: o.Key, Request: r}
	previous, path := o.s.takeAttempt(a), fmt.Sprint(attemptPrefix, t.TID)
	for _, m := range o.In(pid) {
		if previous != nil && !slices.Contains(previous.Others, m.Start) && m.Offset == r.Offset &&
			m.End-m.Start == r.size() && inaccessible(pid, m.Start, m.End) {
			_, err := call(t, unix.SYS_MUNMAP, m.Start, r.size())
			o.complain(err)
		} else {
			a.Others = append(a.Others, m.Start)
		}
	}
	recorded := r.Prot != unix.PROT_NONE // otherwise a complete mapping would look incomplete
	if recorded {
		text, _ := json.Marshal(a)          // it has only numbers and strings
		_ = os.WriteFile(path, text, 0o600) // a failure matters only if iod is killed
	}
	return func(at uint64) {
		if recorded {
			_ = os.Remove(path)
		}
		o.s.mu.Lock()
		defer o.s.unlock()
		for _, other := range o.s.attempts {
			if other.PID == pid && other.TID != t.TID && !slices.Contains(other.Others, at) {
				other.Others = append(other.Others, at)
			}
		}
	}
}

// takeAttempt returns the interrupted attempt that a repeats, or nil. Any other call of the thread shows that its
// attempt has ended, except the attempt's own mmap(2), which has PROT_NONE.
func (s *Service) takeAttempt(a *attempt) *attempt {
	s.mu.Lock()
	defer s.unlock()
	i := slices.IndexFunc(s.attempts, func(old *attempt) bool { return old.TID == a.TID })
	if i < 0 || a.Request.Prot == unix.PROT_NONE {
		return nil
	}
	old := s.attempts[i]
	s.attempts = slices.Delete(s.attempts, i, i+1)
	if old.Key != a.Key || old.Request != a.Request {
		return nil
	}
	return old
}

func inaccessible(pid int, start, end uint64) bool {
	maps, _ := proc.File(pid, "maps") // empty if the process has exited
	return bytes.Contains(append([]byte{'\n'}, maps...), fmt.Appendf(nil, "\n%08x-%08x ---", start, end))
}
