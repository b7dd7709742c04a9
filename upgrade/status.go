package upgrade

import (
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/keeper"
	"ssi/internal/proc"
)

const ownExe = "/proc/self/exe"

// Status is what this node runs.
func (a *Agent) Status() api.UpgradeStatus {
	r := readRecord()
	s := api.UpgradeStatus{Version: a.Version, SHA256: a.sums.of(ownExe), Switching: r.Step != "", Error: r.Error,
		Behind: map[string]string{}}
	for role, pid := range roles() {
		if sum := a.sums.of(fmt.Sprintf("/proc/%d/exe", pid)); sum != s.SHA256 && sum != "" {
			s.Behind[role] = sum
		}
	}
	return s
}

// roles is the PIDs of the roles that run.
func roles() map[string]int {
	all := map[string]int{"init": os.Getppid()}
	for _, pid := range proc.Children(int32(os.Getppid())) {
		if role := keeper.RoleOf(int(pid)); role != "" {
			all[role] = int(pid)
		}
	}
	return all
}

// sums remembers the SHA-256 of the few files that a daemon meets.
type sums struct {
	mu    sync.Mutex
	known map[fileVersion]string
}

type fileVersion struct {
	dev, ino uint64
	size     int64
	written  unix.Timespec
}

// of is that of a file; "" if it cannot be read.
func (s *sums) of(path string) string {
	f, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer func() { _ = f.Close() }()
	var st unix.Stat_t
	if unix.Fstat(int(f.Fd()), &st) != nil {
		return ""
	}
	v := fileVersion{st.Dev, st.Ino, st.Size, st.Mtim}
	s.mu.Lock()
	sum := s.known[v]
	s.mu.Unlock()
	if sum != "" {
		return sum
	}
	h := sha256.New()
	if _, err := io.Copy(h, f); err != nil {
		return ""
	}
	const most = 64
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.known == nil || len(s.known) == most {
		s.known = map[fileVersion]string{}
	}
	s.known[v] = fmt.Sprintf("%x", h.Sum(nil))
	return s.known[v]
}
