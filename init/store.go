package pid1

import (
	"maps"
	"os"
	"slices"
	"sync"

	"ssi/internal/keeper"
	"ssi/internal/sys"
)

// store is the files kept for the other roles, by name.
type store struct {
	outlive outlive // told in order, under the lock: it does not block

	mu    sync.Mutex
	files map[string]*os.File
}

// put takes f, if it is then one of most files.
func (s *store) put(name string, f *os.File, most int) keeper.Result {
	s.mu.Lock()
	defer s.mu.Unlock()
	old := s.files[name]
	if old == nil && len(s.files) >= most {
		_ = f.Close()
		return keeper.TooMany
	}
	if old != nil {
		_ = old.Close()
	}
	f = sys.Unpolled(f)
	s.files[name] = f
	s.outlive.put(name, f)
	return keeper.Done
}

// with calls f with the descriptor kept under name, which stays open meanwhile.
func (s *store) with(name string, f func(fd int)) keeper.Result {
	s.mu.Lock()
	kept := s.files[name]
	s.mu.Unlock()
	raw, err := kept.SyscallConn() // nil: nothing is kept
	if err == nil {
		err = raw.Control(func(fd uintptr) { f(int(fd)) })
	}
	if err != nil { // or it was dropped a moment ago
		return keeper.NotKept
	}
	return keeper.Done
}

// next is the first name after this one in the order of bytes, or "".
func (s *store) next(after string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(s.files)) {
		if name > after {
			return name
		}
	}
	return ""
}

func (s *store) drop(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if f := s.files[name]; f != nil {
		s.outlive.drop(name)
		_ = f.Close()
		delete(s.files, name)
	}
}

func (s *store) close() {
	for name := s.next(""); name != ""; name = s.next("") {
		s.drop(name)
	}
}
