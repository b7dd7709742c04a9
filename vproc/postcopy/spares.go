package postcopy

import (
	"sync"

	"ssi/internal/sys"
)

// PrepareLoan does the slow part of a later Lend, so that the process need not be frozen meanwhile. The caller must
// call release when the migration has ended, whether it has called Lend or not.
func (s *Service) PrepareLoan() (release func()) { return s.holders.reserve() }

// PreparePull is like PrepareLoan for Pull.
func (s *Service) PreparePull() (release func()) { return s.kits.reserve() }

// spares are values that were created before they are needed. They are interchangeable, so a migration may take the
// one that another has reserved.
type spares[T interface{ Close() }] struct {
	create func() (T, error)

	mu       sync.Mutex
	ready    []T
	reserved int // at least len(ready)
}

// reserve creates a value. A failure is left for take to report.
func (s *spares[T]) reserve() (release func()) {
	v, err := s.create()
	if err != nil {
		return func() {}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ready, s.reserved = append(s.ready, v), s.reserved+1
	return sync.OnceFunc(func() {
		s.mu.Lock()
		s.reserved--
		unused, excess := s.pop(s.reserved)
		if s.mu.Unlock(); excess {
			unused.Close()
		}
	})
}

// pop removes a value if there are more than keep. s.mu must be held.
func (s *spares[T]) pop(keep int) (v T, ok bool) {
	if len(s.ready) <= keep {
		return v, false
	}
	v, s.ready = s.ready[0], s.ready[1:]
	return v, true
}

// take returns a spare value, or else a new one.
func (s *spares[T]) take() (T, error) {
	s.mu.Lock()
	v, ok := s.pop(0)
	if s.mu.Unlock(); ok {
		return v, nil
	}
	return s.create()
}

func startHolder() (*sys.Holder, error) {
	return sys.StartHolder("ssi", "rexecd", "holder") // hidden from users like the daemon
}

// pullKit has the parts of a Pull that do not depend on the process.
type pullKit struct {
	record  *record // without a label
	rescuer *sys.Rescuer
}

func newPullKit() (*pullKit, error) {
	file, err := sys.MemoryFile("ssi-pull", 0, nil)
	if err != nil {
		return nil, err
	}
	k := &pullKit{}
	if k.record, err = openRecord(file); err == nil {
		k.rescuer, err = sys.StartRescuer(file, childAt)
	}
	if err != nil {
		k.record.close()
		return nil, err
	}
	return k, nil
}

func (k *pullKit) Close() {
	k.rescuer.Close()
	k.record.close()
}
