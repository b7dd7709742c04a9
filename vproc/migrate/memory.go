package migrate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/postcopy"
)

const (
	// maxFreezeTime is how long a process may be frozen while its large mappings are sent. Freezing twice costs as
	// much.
	maxFreezeTime = 10 * time.Millisecond
	// defaultRate is the assumed speed of a link in bytes per second, and minRateSample the smallest transfer that
	// updates it.
	defaultRate, minRateSample = 400e6, 8 << 20
	// minDeferredFree is the size in bytes from which a process's old memory is freed in the background.
	minDeferredFree = 16 << 20
)

// rates records the speed of memory transfers to each node, in bytes per second.
type rates struct {
	mu sync.Mutex
	to map[id.Node]float64
}

func (r *rates) record(to id.Node, size int64, began time.Time) {
	if size < minRateSample {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	rate := float64(size) / time.Since(began).Seconds()
	if before, known := r.to[to]; known {
		rate = (rate + before) / 2
	}
	r.to[to] = rate
}

// fitsFreeze reports whether size bytes can be sent within maxFreezeTime.
func (r *rates) fitsFreeze(to id.Node, size int64) bool { return size <= r.within(to, maxFreezeTime) }

// within returns the bytes that can be sent in a given time.
func (r *rates) within(to id.Node, limit time.Duration) int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	rate, known := r.to[to]
	if !known {
		rate = defaultRate
	}
	return int64(rate * limit.Seconds())
}

// memory is the state of a source's memory transfer.
type memory struct {
	*pageService
	pre        precopy
	pageServer *postcopy.Loan // nil without post-copy
	committed  bool           // the target now depends on pageServer

	sharing      *image.Sharing // that of the group; may be nil
	templateSize int64          // bytes of the template, if it was sent with this process

	postcopyLikely bool   // see expectsPostcopy
	releaseHolder  func() // see postcopy.Service.PrepareLoan; may be nil
}

// expectsPostcopy guesses the result of chooseMemory and postpone for a process that still runs.
func (m *source) expectsPostcopy() bool {
	if m.DryRun || m.Memory != "" {
		return !m.DryRun && m.Memory == api.MemoryPost
	}
	if m.Call == nil && !m.NoPrecopy && !m.goesHome() {
		return false
	}
	var kB int64
	status, _ := proc.File(int(m.PID), "status") // then it has no memory
	_, _ = fmt.Sscan(string(proc.Field(status, "RssAnon")), &kB)
	return !m.rates.fitsFreeze(m.To, kB<<10)
}

// readAhead does the work of a snapshot and of post-copy that need not wait for the freeze. pid is the process, or the
// parent of rfork. endAhead must follow, even after an error.
func (m *source) readAhead(eng *Engine, pid id.PID) (err error) {
	if m.survey, err = eng.survey(pid); m.postcopyLikely {
		m.releaseHolder = m.PrepareLoan()
	}
	return err
}

func (m *source) endAhead() {
	if m.survey.Close(); m.releaseHolder != nil {
		m.releaseHolder()
	}
}

// chooseMemory selects the transfer mode at the first freeze. It returns errPrecopy if the process must resume for
// pre-copy.
func (m *source) chooseMemory(eng *Engine, s *image.Snapshot, opening []byte, goesHome bool) error {
	m.result.Memory = api.MemoryFull
	if m.Memory != api.MemoryPre && (m.Memory != "" || m.rates.fitsFreeze(m.To, s.Postponable())) {
		return nil
	}
	err := s.CanPrecopy()
	switch {
	case goesHome:
		err = errors.New("the target is its home node")
	case m.Call != nil || m.NoPrecopy:
		err = errors.ErrUnsupported
	case err == nil && !m.DryRun:
		m.pre.opening = opening
		if err = m.notePrecopy(eng); err == nil {
			m.pre.Precopy, err = s.Precopy()
		}
	}
	if err == nil {
		if m.result.Memory = api.MemoryPre; !m.DryRun {
			return errPrecopy
		}
	} else if m.Memory == api.MemoryPre {
		return fmt.Errorf("cannot use pre-copy: %w", err)
	}
	return nil
}

// postpone offers post-copy for memory that would take too long to send now.
func (m *source) postpone(s *image.Snapshot) (err error) {
	m.pageServer.Close() // from an earlier attempt
	m.pageServer, m.result.Later = nil, 0
	size := s.Postponable()
	if size == 0 || m.DryRun && m.result.Memory == api.MemoryPre ||
		m.Memory != api.MemoryPost && (m.Memory != "" || m.rates.fitsFreeze(m.To, size)) {
		return nil
	}
	if m.pageServer, err = m.Lend(m.Token, m.To, s.PID(), s.Stack()); err == nil {
		m.result.Later = s.Postpone()
	} else if m.Memory == api.MemoryPost {
		return fmt.Errorf("cannot use post-copy: %w", err)
	}
	return nil
}

// sendMemory sends the rest of the image, including the inodes that the target lacks.
func (m *source) sendMemory(s *image.Snapshot, w *image.Writer, lacks []uint32) error {
	switch {
	case m.pageServer == nil:
	case !slices.Contains(lacks, image.Pulls):
		m.pageServer.Close()
		m.pageServer, m.result.Later = nil, 0
	case m.result.Memory == api.MemoryPre:
		m.result.Memory = api.MemoryBoth
	default:
		m.result.Memory = api.MemoryPost
	}
	if m.DryRun {
		return nil
	}
	began := time.Now()
	_, err := m.expect(frameReady, s.Write(w, lacks))
	if err == nil && m.result.Memory == api.MemoryFull {
		m.rates.record(m.To, s.Size, began)
	}
	return err
}

// holdMemory defers freeing the memory of a large process until release is called; see sys.HoldMemory.
func (m *source) holdMemory(p *inject.Process) (release func()) {
	if m.pageServer == nil && m.result.Bytes >= minDeferredFree {
		if release, err := sys.HoldMemory(p.Memory, p.Main().Registers.SP); err == nil {
			return func() { m.tasks.Go(release) }
		}
	}
	return func() {}
}

// awaitPages finishes post-copy. It waits until the target has all pages, unless the process itself requested the
// migration.
func (m *source) awaitPages() error {
	if m.pageServer == nil {
		return nil
	}
	server, pid, to, size, began := m.pageServer, m.PID, m.To, m.result.Later, m.began
	served := make(chan error, 1)
	m.tasks.Go(func() {
		defer server.Close()
		if !m.committed {
			served <- nil
		} else if err := server.Wait(); err != nil {
			m.log.Error("post-copy failed; the migrated process lacks part of its memory",
				"op", "migrate", "pid", pid, "peer", to, "err", err)
			served <- errno.New(errno.Unknown, "", to, "the process was lost because post-copy failed: %w", err)
		} else {
			m.rates.record(to, min(size, server.Sent()), began)
			served <- nil
		}
	})
	if m.Call != nil {
		return nil
	}
	m.hangUp()
	return <-served
}

// awaitPull waits until a process that migrated here has all of its memory.
func (p *pageService) awaitPull(ctx context.Context, pid id.PID) {
	if p.Pulling() {
		postcopy.Await(ctx, int(pid))
	}
}

// CanPull implements image.Puller. The process inherits the seccomp filter of the task in which it is restored.
func (t *target) CanPull() bool {
	if !t.engine.pages.CanPull() {
		return false
	}
	if !t.atHome {
		return t.guarded()
	}
	guarded := false
	err := t.cmd.InspectSurrogate(func() { guarded = t.guarded() })
	return err == nil && guarded
}

// Pull implements image.Puller.
func (t *target) Pull(uffd int, areas, pages []uint64) (err error) {
	t.pull, err = t.engine.pages.Pull(t.query.Session.Token, t.query.Node,
		postcopy.Memory{PID: int(t.pid), Uffd: uffd, Areas: areas, Pages: pages})
	return err
}
