package image

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/internal/inspect"
	"ssi/internal/proc"
	"ssi/vproc/inject"
	"ssi/vproc/internal/poll"
	"ssi/vproc/socket"
	"ssi/vproc/uring"
)

// kindUring is an idle instance of io_uring(7). Values are its flags, the sizes of its two queues and its position,
// and Pieces is its memory; see uring.Ring. An Area that maps it has RingsOf.
const kindUring, uringName = "io_uring", "anon_inode:[io_uring]"

const (
	// The kernel searches for room downward from below the stack, and then upward from a random address between
	// firstLegacyBase and lastLegacyBase. It only does the latter for a process with the legacy layout, whose rings
	// may therefore be out of its reach in the next task; see mapUrings.
	firstLegacyBase, lastLegacyBase = topOfMemory / 3, 1 << 46
	// topOfMemory is the end of the addresses that mmap(2) chooses.
	topOfMemory = 1<<47 - pageSize
)

func (f *File) isUring() bool { return f.Kind == kindUring }

func (f *File) uring() *uring.Ring {
	return &uring.Ring{Flags: uint32(f.Values[0]), SQEntries: uint32(f.Values[1]), CQEntries: uint32(f.Values[2]),
		Position: uint32(f.Values[3]), Queues: f.Pieces[0], Entries: f.Pieces[1]}
}

// checkUringThreads waits up to aioTimeout for the requests of the process to end. It must precede takeFiles, because
// they can change files.
func (s *Snapshot) checkUringThreads() (err error) {
	if s.survey.inspector == nil { // then describeUring refuses every ring
		return nil
	}
	var all inspect.UringThreads
	poll.Until(context.Background(), aioTimeout, func() bool {
		all, err = s.survey.inspector.UringThreads(s.p.PID)
		return err != nil || all.InFlight == 0 || all.Registered
	})
	switch {
	case err != nil:
		return fmt.Errorf("count its io_uring requests: %w", err)
	case all.Registered:
		return errors.New("it has registered an io_uring descriptor or restrictions with one of its threads")
	case all.InFlight != 0:
		return fmt.Errorf("it has %d io_uring requests in flight; %w", all.InFlight, socket.ErrBusy)
	}
	return nil
}

// uringIn returns the ring that proc_pid_fdinfo(5) describes, without its memory.
func uringIn(info []byte, hidden inspect.Uring) *uring.Ring {
	return &uring.Ring{Flags: hidden.Flags, Position: uint32(number(info, "CachedSqHead", 10)),
		SQEntries: uint32(number(info, "SqMask", 0)) + 1, CQEntries: uint32(number(info, "CqMask", 0)) + 1}
}

func describeUring(s *Snapshot, f *openFile) error {
	if s.survey.inspector == nil {
		return errors.New("the requests of an io_uring cannot be counted without BPF iterators")
	} else if f.Passed || f.Common != 0 || s.others.sharer(f) != 0 { // as between fork(2) and execve(2)
		return fmt.Errorf("another process shares the ring; %w", socket.ErrBusy)
	}
	all, err := s.survey.inspector.Urings(f.pid)
	hidden, found := all[f.fd]
	field := func(name string) uint32 { return uint32(number(f.info, name, 0)) }
	r := uringIn(f.info, hidden)
	switch {
	case err != nil || !found:
		return cmp.Or(err, errors.New("the ring cannot be inspected"))
	case !bytes.Contains(f.info, []byte("\nCqOverflowList:")): // the kernel could not lock the ring
		return fmt.Errorf("the ring is in use; %w", socket.ErrBusy)
	case hidden.Registered != "":
		return fmt.Errorf("the process has registered %s with the ring", hidden.Registered)
	case bytes.Contains(f.info, []byte("\nNAPI:\tenabled")):
		return errors.New("the process has registered busy polling with the ring")
	case field("UserFiles") != 0 || field("UserBufs") != 0:
		return errors.New("the process has registered files or buffers with the ring")
	case field("CachedCqTail") != r.Position:
		return fmt.Errorf("the ring has not had one completion for each request; %w", socket.ErrBusy)
	}
	err = r.Read(f.own)
	f.Values = []uint64{uint64(r.Flags), uint64(r.SQEntries), uint64(r.CQEntries), uint64(r.Position)}
	f.Pieces = [][]byte{r.Queues, r.Entries}
	return err
}

// takeUringArea describes a mapping of a ring.
func (s *Snapshot) takeUringArea(a area) error {
	i := slices.IndexFunc(s.open, func(f *openFile) bool { return f.isUring() && f.inode == a.inode() })
	if i < 0 {
		return errors.New("the process has no descriptor for the ring")
	}
	limits, err := proc.LimitsOf(s.p.Task())
	size := (uint64(s.open[i].uring().Size(a.Offset)) + pageSize - 1) &^ (pageSize - 1)
	switch {
	case err != nil:
		return err
	case a.size() > size || a.size() < size && a.Offset == uring.OffsetEntries:
		return errors.New("the mapping is not a whole part of the ring")
	case !a.has("ms") || a.has("sl") || a.Key != 0 || a.hasPolicy:
		return errors.New("the mapping is private or sealed, or has a protection key or a NUMA policy")
	case a.End > firstLegacyBase && a.Start < lastLegacyBase || limits[unix.RLIMIT_AS].Max != unix.RLIM_INFINITY:
		return errors.New("its address cannot be restored under `setarch -L` or `ulimit -v`")
	case s.mapperOf(a) != 0:
		return fmt.Errorf("another process has mapped the ring; %w", socket.ErrBusy)
	}
	a.RingsOf, a.written = new(int32(s.open[i].first())), 0
	return nil
}

func uringOrder(pid, fd int, c *Credentials, ring *uring.Ring) uring.Order {
	o := uring.Order{PID: pid, FD: fd, Who: c.identity(), Ring: *ring}
	o.Who.Caps = c.Effective // CAP_IPC_LOCK exempts the ring from RLIMIT_MEMLOCK for good
	return o
}

// SlowUrings returns the rings of a running process that its target should prepare before the freeze. It leaves all
// errors to the snapshot. in may be nil.
func SlowUrings(in *inspect.Inspector, pid int) (slow []uring.Order) {
	if in == nil {
		return nil
	}
	task, seen := proc.Task(pid), map[uint64]bool{}
	all, _ := in.Urings(task)
	for _, fd := range slices.Sorted(maps.Keys(all)) {
		info, _ := proc.File(task, fmt.Sprint("fdinfo/", fd))
		ring, inode := uringIn(info, all[fd]), number(info, "ino", 10)
		if !ring.IsSlow() || seen[inode] || all[fd].Registered != "" {
			continue
		}
		seen[inode] = true
		if status, err := proc.File(task, "status"); err == nil {
			slow = append(slow, uringOrder(pid, fd, credentialsIn(status), ring))
		}
	}
	return slow
}

// makeUrings makes the rings while the process can still stay where it is.
func (r *Restorer) makeUrings() error {
	for _, f := range r.Files {
		if !f.isUring() || r.Provisional {
			continue
		} else if _, err := kindOf(f); err != nil || len(f.Pieces) != 2 {
			return ErrDamaged
		}
		order := uringOrder(r.PID(), f.first(), r.Credentials, f.uring())
		if r.DryRun {
			order.Position = 0
		}
		fd, err := r.keep(r.host.Urings.Make(r.ctx, order, r.move != nil && !r.repeats))
		if err != nil {
			return fmt.Errorf("descriptor %d (%s): %w", f.first(), f.Kind, err)
		}
		r.steered[f] = fd
	}
	return nil
}

func (r *Restorer) isUringArea(a *Area) bool {
	return a.RingsOf != nil &&
		slices.ContainsFunc(r.Files, func(f *File) bool { return f.isUring() && f.first() == int(*a.RingsOf) })
}

// reserveRange maps memory that costs nothing, and only keeps other mappings away.
func reserveRange(add func(nr int, args ...any) *inject.Call, start, end uint64) {
	add(unix.SYS_MMAP, start, end-start, unix.PROT_NONE,
		unix.MAP_PRIVATE|unix.MAP_ANONYMOUS|unix.MAP_NORESERVE|unix.MAP_FIXED_NOREPLACE, -1, 0)
}

// mapUrings maps the rings, for which mapAreas has left room. The kernel insists on choosing their addresses
// (io_uring_get_unmapped_area), so this fills the whole address space and then frees one area at a time.
func (r *Restorer) mapUrings() error {
	rings := slices.DeleteFunc(slices.Clone(r.Areas), func(a *Area) bool { return !r.isUringArea(a) })
	if len(rings) == 0 {
		return nil
	}
	now, err1 := areasOf(r.p.PID, "maps")
	limits, err2 := proc.LimitsOf(r.p.PID)
	lowest, err3 := readCount("/proc/sys/vm/mmap_min_addr")
	if err := cmp.Or(err1, err2, err3); err != nil {
		return err
	}
	const what = "map its io_uring"
	var b inject.Batch
	room := limits[unix.RLIMIT_AS].Max // setLimits follows
	b.Call(what, unix.SYS_PRLIMIT64, 0, unix.RLIMIT_AS, b.Words(room, room), 0)
	must := func(nr int, args ...any) *inject.Call { return b.Call(what, nr, args...) }
	gaps := gapsBetween(append(described(now), rings...), max(lowest, pageSize))
	for _, g := range gaps {
		const leastOfLSM = 64 << 10 // if a security module forbids lower addresses, the kernel does not choose them
		if g.Start < leastOfLSM {
			reserveRange(b.Try, g.Start, min(g.End, leastOfLSM))
		}
		if g.End > leastOfLSM {
			reserveRange(must, max(g.Start, leastOfLSM), g.End)
		}
	}
	for _, a := range rings {
		reserveRange(must, a.Start, a.End)
	}
	var mapped []*inject.Call
	for _, a := range rings {
		prot, _, advice := a.mapping()
		must(unix.SYS_MUNMAP, a.Start, a.size())
		mapped = append(mapped, must(unix.SYS_MMAP, 0, a.size(), prot, unix.MAP_SHARED, *a.RingsOf, a.Offset))
		for _, advice := range advice {
			must(unix.SYS_MADVISE, a.Start, a.size(), advice)
		}
	}
	for _, g := range gaps {
		must(unix.SYS_MUNMAP, g.Start, g.size())
	}
	err := r.p.Main().Run(&b)
	for i, a := range rings {
		if at := uint64(mapped[i].Value); err == nil && at != a.Start {
			err = fmt.Errorf("%s: the kernel has chosen %#x instead of %#x", what, at, a.Start)
		}
	}
	return err
}

// gapsBetween returns the ranges from an address up to topOfMemory that are in none of the areas.
func gapsBetween(areas []*Area, from uint64) (gaps []*Area) {
	for _, a := range slices.SortedFunc(slices.Values(append(areas, &Area{Start: topOfMemory})), byAddress) {
		if a.Start > from && a.Start <= topOfMemory {
			gaps = append(gaps, &Area{Start: from, End: a.Start})
		}
		from = max(from, a.End)
	}
	return gaps
}
